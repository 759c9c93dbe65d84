//! Records a connection's requests in the command statistics, the metrics and the slow log.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_kv::metrics::{Op, RequestResult};
use rkv_resp::{Name, Reply};
use rkv_server::raft::request_metrics::{op_of, result_of_error, result_of_reply};

use super::Pipeline;
use crate::settings::is_loggable;
use crate::stats::{TurnStats, slow_log};

/// The data needed to count and log a request once its reply is ready.
#[derive(Debug)]
pub(super) struct RequestRecord {
    /// `None` if the request was not a valid command.
    name: Option<Name>,
    began: Instant,
    /// Whether the command may block. Blocking does not count as latency.
    may_block: bool,
    /// The first arguments and the total argument count. `None` if they must not be logged.
    args: Option<(Box<[Bytes]>, usize)>,
    /// The number of commands that a Raft keyspace executes for it, indexed by [`Op`].
    raft_commands: [u32; Op::ALL.len()],
}

impl RequestRecord {
    /// Returns whether the request is a read, or a transaction of reads.
    pub(super) fn is_read(&self) -> bool {
        match self.raft_commands.iter().sum::<u32>() {
            0 => self.name.is_some_and(|name| op_of(name) == Op::Get),
            commands => commands == self.raft_commands[Op::Get as usize],
        }
    }

    /// Returns a record for a request that is counted elsewhere or is not a valid command.
    pub(super) fn nothing(began: Instant) -> RequestRecord {
        RequestRecord {
            name: None,
            began,
            may_block: false,
            args: None,
            raft_commands: [0; Op::ALL.len()],
        }
    }

    /// Excludes the request from the latency statistics and the slow log.
    pub(super) fn mark_blocking(&mut self) {
        (self.may_block, self.args) = (true, None);
    }
}

impl Pipeline {
    /// Records the command of the next request, for statistics and the slow log.
    pub(crate) fn record_command(&mut self, name: Name, args: &[Bytes]) {
        let is_secret = matches!(name, Name::AUTH | Name::HELLO);
        let first = || args.iter().take(slow_log::MAX_ARGS).cloned().collect();
        let is_logged = !is_secret && self.server.slow_log.is_on();
        self.next_record = Some(RequestRecord {
            name: Some(name),
            args: is_logged.then(|| (first(), args.len())),
            ..RequestRecord::nothing(self.now)
        });
    }

    /// Records that the request of the last [`Pipeline::record_command`] sends a command to a Raft
    /// keyspace.
    pub(crate) fn record_raft_command(&mut self, name: Name) {
        if let Some(record) = &mut self.next_record {
            record.raft_commands[op_of(name) as usize] += 1;
        }
    }

    /// Queues the record of the request being dispatched. Every reply queue entry needs one.
    pub(super) fn open(&mut self) {
        let record = self.next_record.take();
        let record = record.unwrap_or_else(|| RequestRecord::nothing(self.now));
        self.records.push_back(record);
    }

    /// Counts a completed request.
    pub(super) fn count_completed(&mut self, reply: &Reply, now: Instant) {
        let Some(record) = self.records.pop_front() else {
            return;
        };
        let error = match reply {
            Reply::Error(text) => Some(text),
            _ => None,
        };
        if let Some(text) = error {
            self.counted.errors += 1;
            self.counted.called.failed(text);
        }
        let Some(name) = record.name else {
            return;
        };
        let us = match record.may_block {
            true => 0,
            false => micros(now.saturating_duration_since(record.began)),
        };
        self.counted.called.called(name, us, error.is_some());
        if record.raft_commands != [0; Op::ALL.len()] {
            self.count_raft_commands(&record, reply, us);
        }
        // WAIT and WAITAOF are slow by design.
        if let Some((args, count)) = &record.args
            && name != Name::WAIT
            && name != const { Name::of("waitaof") }
            && self.server.slow_log.is_slow(us)
        {
            self.log_slow(us, args, *count);
        }
    }

    /// Adds the commands of a completed request to the request metrics. The commands of a
    /// transaction share its result and latency.
    fn count_raft_commands(&mut self, record: &RequestRecord, reply: &Reply, us: u64) {
        let counts = Op::ALL.into_iter().zip(record.raft_commands);
        for (op, count) in counts.filter(|(_, count)| *count > 0) {
            let result = match reply {
                Reply::Error(text) => result_of_error(text.as_bytes()),
                Reply::Written(reply) => result_of_reply(op, reply),
                _ => RequestResult::Ok,
            };
            let us = (!record.may_block).then_some(us);
            self.server
                .node_core
                .coordinator()
                .counters()
                .record_requests(op, result, count.into(), us);
        }
    }

    pub(super) fn log_slow(&self, us: u64, args: &[Bytes], count: usize) {
        let client = self.client.info.lock().name.clone();
        let args = slow_log::bounded(args, count, is_loggable);
        self.server.slow_log.add(us, args, self.client.addr, client);
    }
}

pub(super) fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

/// Counts a hit or miss, and updates the estimate of the value size.
pub(super) fn count_value(value: Option<&Bytes>, value_bytes: &mut usize, counted: &mut TurnStats) {
    let bytes = value.map_or(0, Bytes::len);
    *value_bytes = bytes.max(*value_bytes - *value_bytes / 8);
    counted.hits += u64::from(value.is_some());
    counted.misses += u64::from(value.is_none());
}
