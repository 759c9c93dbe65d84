//! SLOWLOG.
//!
//! A command is slow if its reply takes at least `slowlog-log-slower-than`, including the wait for
//! replicas. Entries are truncated as in Redis, and `slowlog-max-len` limits their number.
//! Passwords are redacted.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_resp::Reply;
use rkv_resp::frame::detach;

use crate::stats::redact::{IsLoggable, redact};

/// The default of `slowlog-log-slower-than`, as in Redis.
const SLOWER_THAN_US: i64 = 10_000;
/// The default of `slowlog-max-len`, as in Redis.
const DEFAULT_ENTRIES: usize = 128;
/// Upper bound on `slowlog-max-len`.
pub(crate) const MAX_ENTRIES: usize = 10_000;
/// Maximum number of arguments per entry. The last may state how many were omitted.
pub(crate) const MAX_ARGS: usize = 32;
/// Maximum stored length of an argument.
const MAX_ARG_BYTES: usize = 128;

/// The most recent slow commands.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// A negative value disables the log.
    slower_than_us: AtomicI64,
    max_len: AtomicUsize,
    next_id: AtomicU64,
    /// Newest first.
    entries: Mutex<VecDeque<SlowCommand>>,
}

/// An entry of the slow log.
#[derive(Debug, Clone)]
pub struct SlowCommand {
    /// The sequence number since the node started.
    pub id: u64,
    /// When the command completed, in Unix seconds.
    pub at_s: u64,
    /// Its latency in microseconds.
    pub us: u64,
    /// Its name and arguments, truncated and redacted.
    pub args: Vec<Bytes>,
    /// The client's address.
    pub addr: SocketAddr,
    /// The client's name. Empty if it has none.
    pub name: Bytes,
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog {
            slower_than_us: AtomicI64::new(SLOWER_THAN_US),
            max_len: AtomicUsize::new(DEFAULT_ENTRIES),
            next_id: AtomicU64::new(0),
            entries: Mutex::default(),
        }
    }
}

impl SlowLog {
    /// Returns whether the log is enabled. If so, callers must keep a command's arguments until its
    /// reply is ready.
    pub(crate) fn is_on(&self) -> bool {
        self.slower_than_us() >= 0
    }

    /// Returns whether a latency of `us` microseconds counts as slow.
    pub(crate) fn is_slow(&self, us: u64) -> bool {
        u64::try_from(self.slower_than_us()).is_ok_and(|limit| us >= limit)
    }

    /// `slowlog-log-slower-than`
    pub(crate) fn slower_than_us(&self) -> i64 {
        self.slower_than_us.load(Ordering::Relaxed)
    }

    /// CONFIG SET slowlog-log-slower-than. A negative value disables the log.
    pub(crate) fn set_slower_than_us(&self, us: i64) {
        self.slower_than_us.store(us, Ordering::Relaxed);
    }

    /// `slowlog-max-len`
    pub(crate) fn max_len(&self) -> usize {
        self.max_len.load(Ordering::Relaxed)
    }

    /// CONFIG SET slowlog-max-len
    pub(crate) fn set_max_len(&self, max_len: usize) {
        self.max_len
            .store(max_len.min(MAX_ENTRIES), Ordering::Relaxed);
        self.entries.lock().truncate(self.max_len());
    }

    /// Logs a slow command.
    pub(crate) fn add(&self, us: u64, args: LoggedArgs, addr: SocketAddr, name: Bytes) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        let entry = SlowCommand {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            at_s: since.map_or(0, |since| since.as_secs()),
            us,
            args: args.0,
            addr,
            name,
        };
        let mut entries = self.entries.lock();
        entries.push_front(entry);
        entries.truncate(self.max_len());
    }

    /// SLOWLOG GET
    pub(crate) fn get(&self, count: Option<usize>) -> Reply {
        let entries = self.entries.lock();
        let count = count.unwrap_or(usize::MAX);
        Reply::Array(entries.iter().take(count).map(SlowCommand::reply).collect())
    }

    /// Returns the newest `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowCommand> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// SLOWLOG LEN
    pub(crate) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// SLOWLOG RESET
    pub(crate) fn reset(&self) {
        self.entries.lock().clear();
    }
}

impl SlowCommand {
    fn reply(&self) -> Reply {
        Reply::Array(vec![
            Reply::count(self.id),
            Reply::count(self.at_s),
            Reply::count(self.us),
            Reply::bulks(self.args.iter().cloned()),
            Reply::bulk(self.addr.to_string()),
            Reply::Bulk(self.name.clone()),
        ])
    }
}

/// Arguments that are truncated and redacted.
pub(crate) struct LoggedArgs(Vec<Bytes>);

/// Truncates the first `args` out of `count` as Redis does, and removes their secrets. Copies them
/// so that they do not retain the receive buffer.
pub(crate) fn bounded(args: &[Bytes], count: usize, is_loggable: IsLoggable) -> LoggedArgs {
    let prefix = if count > MAX_ARGS {
        MAX_ARGS - 1
    } else {
        count
    };
    let mut kept: Vec<Bytes> = args.iter().take(prefix).map(bounded_arg).collect();
    redact(&mut kept, is_loggable);
    if count > kept.len() {
        let more = count - kept.len();
        kept.push(format!("... ({more} more arguments)").into());
    }
    LoggedArgs(kept)
}

fn bounded_arg(arg: &Bytes) -> Bytes {
    match arg.len().checked_sub(MAX_ARG_BYTES) {
        None | Some(0) => detach(arg),
        Some(more) => {
            let mut prefix = arg[..MAX_ARG_BYTES].to_vec();
            prefix.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
            prefix.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(log: &SlowLog, args: &[Bytes]) {
        let kept = &args[..args.len().min(MAX_ARGS)];
        let addr = SocketAddr::from(([1, 2, 3, 4], 5));
        log.add(7, bounded(kept, args.len(), |_| false), addr, Bytes::new());
    }

    #[test]
    fn arguments_are_truncated_as_in_redis() {
        let log = SlowLog::default();
        let word = |n: usize| Bytes::from(vec![b'x'; n]);
        add(&log, &vec![word(1); 40]);
        add(&log, &[word(128), word(200)]);
        let Reply::Array(entries) = log.get(None) else {
            panic!("an array")
        };
        let args = |at: usize| match &entries[at] {
            Reply::Array(fields) => match &fields[3] {
                Reply::Array(args) => args.clone(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let (latest, first) = (args(0), args(1));
        let cut = "x".repeat(128) + "... (72 more bytes)";
        assert_eq!(latest, [Reply::bulk(word(128)), Reply::bulk(cut)]);
        assert_eq!(first.len(), 32);
        assert_eq!(first[31], Reply::bulk("... (9 more arguments)"));
    }

    #[test]
    fn newest_entries_are_kept() {
        let log = SlowLog::default();
        (0..200).for_each(|_| add(&log, &[Bytes::from_static(b"get")]));
        assert_eq!(log.len(), DEFAULT_ENTRIES);
        log.set_max_len(2);
        let ids: Vec<Reply> = match log.get(Some(10)) {
            Reply::Array(entries) => entries
                .into_iter()
                .map(|entry| match entry {
                    Reply::Array(fields) => fields[0].clone(),
                    other => other,
                })
                .collect(),
            other => vec![other],
        };
        assert_eq!(ids, [Reply::Integer(199), Reply::Integer(198)]);
        log.reset();
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn zero_threshold_logs_everything_and_negative_nothing() {
        let log = SlowLog::default();
        assert!(!log.is_slow(9_999) && log.is_slow(10_000));
        log.set_slower_than_us(0);
        assert!(log.is_on() && log.is_slow(0));
        log.set_slower_than_us(-1);
        assert!(!log.is_on() && !log.is_slow(u64::MAX));
    }
}
