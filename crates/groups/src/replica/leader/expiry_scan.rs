//! Active expiry in format 1, which has no index: the leader scans some keys each second and
//! deletes the expired ones.

use bytes::Bytes;
use rkv_raft::{Event, Proposal, RequestId};
use rkv_resp::Protocol;
use rkv_types::{ExpiryScan, Format};

use crate::replica::{Replica, ReplicaContext};
use crate::request::Request;
use crate::store::overlay::Layered;

/// Number of keys scanned per page.
const PAGE: usize = 1_000;
/// Maximum number of consecutive pages, while many of their keys have expired.
const PAGES: usize = 10;

/// The progress of the scan.
#[derive(Default)]
pub(crate) struct Expiry {
    position: u64,
    /// The last log index when the scan started.
    index: u64,
    /// The earliest expiry time seen.
    then_ms: u64,
    /// The number of keys with a TTL, in the current scan and in the previous one.
    ending: (u64, u64),
    /// A log index and a time: while that index is the last, no key expires before that time.
    rests: (u64, u64),
}

impl Expiry {
    /// Returns whether no key can have expired at this last index and time.
    pub(crate) fn rests(&self, (last, now_ms): (u64, u64)) -> bool {
        self.rests.0 == last && now_ms < self.rests.1
    }
}

impl Replica {
    /// Returns the number of keys with a TTL, as of the leader's last scan unless the index is
    /// counted.
    pub(crate) fn ending(&self) -> u64 {
        self.leader_state.as_ref().map_or(0, |leader_state| {
            let totals = leader_state.indexed_expiry.index.totals();
            let totals = totals.filter(|_| leader_state.shard.format() > Format::V1);
            totals.map_or(leader_state.expiry.ending.1, |totals| totals.keys)
        })
    }

    /// Scans the next keys.
    pub(crate) fn expire(&mut self, env: &mut ReplicaContext<'_>) {
        for _ in 0..PAGES {
            match self.expire_page(env) {
                // Continue only while more than a tenth of the keys have expired.
                Some(ended) if ended > PAGE / 10 => {}
                _ => return,
            }
        }
    }

    /// Scans one page and returns the number of expired keys; `None` if the scan cannot continue.
    fn expire_page(&mut self, env: &mut ReplicaContext<'_>) -> Option<usize> {
        let leader_state = self.leader_state.as_ref().filter(|it| it.may_write())?;
        let now_ms = self.group.log_time_ms(env.now);
        let (last, expiry) = (self.group.last(), &leader_state.expiry);
        if leader_state.shard.format() > Format::V1 || expiry.rests((last, now_ms)) {
            return None;
        }
        let position = expiry.position;
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let table = Layered { layers, stored };
        let ExpiryScan {
            keys,
            next,
            then_ms,
            ending,
        } = match rkv_types::ended(&table, now_ms, position, PAGE) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "failed to scan for expired keys; will retry");
                return None;
            }
        };
        let expiry = &mut self.leader_state.as_mut()?.expiry;
        if position == 0 {
            (expiry.index, expiry.then_ms, expiry.ending.0) = (last, u64::MAX, 0);
        }
        expiry.ending.0 += ending;
        (expiry.position, expiry.then_ms) = (next, expiry.then_ms.min(then_ms));
        if next == 0 {
            expiry.rests = (expiry.index, expiry.then_ms);
            expiry.ending.1 = expiry.ending.0;
        }
        let count = keys.len();
        if count > 0 {
            let name = Bytes::from_static(b"unlink");
            let request = Request {
                protocol: Protocol::Resp2,
                commands: vec![[name].into_iter().chain(keys).collect()],
                waits_ms: None,
            };
            let evaluated = self.evaluate(&request, env)?.ok()?;
            let (id, body) = (None, evaluated.outcome.encode());
            // No client waits for this proposal.
            let request = RequestId(0);
            let proposal = Proposal::Command { id, body };
            let before = self.group.last();
            self.take(env.now, Event::Propose { request, proposal });
            let index = self.group.last();
            let leader_state = self.leader_state.as_mut().filter(|_| index > before)?;
            leader_state.has_appended(index, evaluated);
        }
        (next != 0).then_some(count)
    }
}
