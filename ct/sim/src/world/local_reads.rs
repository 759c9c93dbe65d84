//! Reads through a leader's published handle. Each step is an event of its own.

use rand::RngExt;
use rkv_groups::local_reads::{Step, SteppedRead};
use rkv_groups::{EncodedRequest, Event, RequestId};
use rkv_ring::keyspace::STRONG_NAME;

use super::{SimEvent, World};

/// The delays between two steps.
const DELAYS_MS: [u64; 4] = [0, 1, 5, 40];

/// A client's command that runs as a local read.
pub(super) struct PendingRead {
    number: usize,
    until_ms: u64,
    read: Box<SteppedRead>,
}

impl World {
    /// Returns whether the command has started as a local read.
    pub(super) fn start_local_read(
        &mut self,
        node: usize,
        number: usize,
        request: &EncodedRequest,
        until_ms: u64,
    ) -> bool {
        let now_ms = self.now();
        let reads = self.strong(node).map(|it| it.groups.local_reads());
        let Some(acquired) = reads.and_then(|it| it.acquire(now_ms, STRONG_NAME, request)) else {
            return false;
        };
        let (read, round) = SteppedRead::new(acquired, request.clone());
        self.plan_local_read(
            node,
            PendingRead {
                number,
                until_ms,
                read,
            },
        );
        if round.is_some() {
            self.step_groups(node, Event::LocalReads { round });
        }
        true
    }

    fn plan_local_read(&mut self, node: usize, read: PendingRead) {
        let after_ms = DELAYS_MS[self.rng.random_range(0..DELAYS_MS.len())];
        let boot = self.nodes[node].boot;
        self.push(after_ms, SimEvent::LocalRead { node, boot, read });
    }

    pub(super) fn step_local_read(&mut self, node: usize, pending: PendingRead) {
        match pending.read.step(self.now()) {
            Step::Continue(read) => self.plan_local_read(node, PendingRead { read, ..pending }),
            Step::Served(replies) => {
                self.count("local read");
                self.answered(pending.number, &Ok(replies));
            }
            Step::Abandoned(request) => {
                let event = Event::Ask {
                    ask: RequestId(pending.number as u64),
                    keyspace: STRONG_NAME.to_owned(),
                    request,
                    until_ms: pending.until_ms,
                };
                self.step_groups(node, event);
            }
        }
    }
}
