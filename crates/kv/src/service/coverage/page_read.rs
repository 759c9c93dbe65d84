//! Decides which replicas serve one page of a coverage call.
//!
//! ```text
//! coordinator --- Read ---> r - 1 owners
//!             <-- entries --
//!             --- Cover, with those entries ---> one more owner: merges, runs the query
//!             <-- results --
//! ```
//!
//! An owner that is slow or busy is replaced by another. All replies must be from one ring, because
//! the source and the target of a handoff would otherwise count as two replicas.

use std::collections::BTreeMap;

use rkv_messages::coverage::EntryPage;
use rkv_ring::{NodeName, RingId};

use crate::range_read::ResendTimer;

/// The time for which an owner is skipped after it rejected a request.
const RETRY_MS: u64 = 50;

/// The next request to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Read this owner's entries.
    Read(NodeName),
    /// Run the query on this owner, with the entries of others.
    Cover(NodeName, Vec<EntryPage>),
}

/// The state of a request to one owner.
enum Attempt {
    Pending {
        due_ms: u64,
        is_query: bool,
    },
    /// Pending and overdue. Another owner has been asked in its place.
    Hedged,
    Rejected {
        at_ms: u64,
    },
}

/// The state of one page.
#[derive(Default)]
pub(super) struct PageRead {
    ring: Option<RingId>,
    attempts: BTreeMap<NodeName, Attempt>,
    /// The timers of the owners that owe a reply.
    resends: BTreeMap<NodeName, ResendTimer>,
    pages: BTreeMap<NodeName, EntryPage>,
    has_hedged: bool,
}

impl PageRead {
    /// Returns the request that is due, if any. `owners` are the reachable owners under `ring`,
    /// best first. `r` of them must contribute. An owner's reply is overdue after its `hedge_ms`.
    pub(super) fn step(
        &mut self,
        now_ms: u64,
        ring: RingId,
        owners: &[&NodeName],
        r: usize,
        hedge_ms: impl Fn(&NodeName) -> u64,
    ) -> Option<Step> {
        if self.ring != Some(ring) {
            *self = PageRead::default();
            self.ring = Some(ring);
        }
        let owners_in_order = owners.iter().copied();
        let is_resend_due =
            |node: &&NodeName| self.resends.get(*node).is_some_and(|it| it.is_due(now_ms));
        let silent = owners_in_order.clone().filter(is_resend_due);
        let idle = owners_in_order.filter(|node| match self.attempts.get(*node) {
            Some(Attempt::Pending { .. } | Attempt::Hedged) => false,
            Some(Attempt::Rejected { at_ms }) => now_ms >= at_ms + RETRY_MS,
            None => true,
        });
        let is_read = |node: &NodeName| self.pages.contains_key(node);
        let completes = |node: &&NodeName| self.pages.len() + usize::from(!is_read(node)) >= r;
        let evaluator = idle.clone().chain(silent.clone()).find(completes);
        let is_awaited = |node: &&NodeName| match self.attempts.get(*node) {
            Some(&Attempt::Pending { due_ms, is_query }) => {
                now_ms < due_ms && (is_query || evaluator.is_none())
            }
            _ => false,
        };
        if owners.iter().any(is_awaited) {
            return None;
        }
        let step = match evaluator {
            Some(node) => {
                let others = self.pages.iter().filter(|(owner, _)| *owner != node);
                let others = others.take(r.saturating_sub(1)).map(|(_, it)| it.clone());
                Step::Cover(node.clone(), others.collect())
            }
            None => {
                // The best owner is left for the query.
                let mut unread = idle.filter(|node| !is_read(node));
                let best = unread
                    .next()
                    .or(silent.clone().find(|node| !is_read(node)))?;
                Step::Read(unread.next().unwrap_or(best).clone())
            }
        };
        for attempt in self.attempts.values_mut() {
            if let Attempt::Pending { due_ms, is_query } = *attempt
                && now_ms >= due_ms
                && is_query == evaluator.is_some()
            {
                (*attempt, self.has_hedged) = (Attempt::Hedged, true);
            }
        }
        let (Step::Read(node) | Step::Cover(node, _)) = &step;
        let pending = Attempt::Pending {
            due_ms: now_ms + hedge_ms(node),
            is_query: evaluator.is_some(),
        };
        self.attempts.insert(node.clone(), pending);
        self.resends
            .entry(node.clone())
            .or_default()
            .record_send(now_ms);
        Some(step)
    }

    /// Returns the overdue owners that have not replied when `evaluator` completes the page. `None`
    /// if the page has not hedged.
    pub(super) fn stragglers(&self, evaluator: &NodeName) -> Option<Vec<NodeName>> {
        let others = self.attempts.iter().filter(|(node, _)| *node != evaluator);
        let overdue = others.filter(|(_, attempt)| matches!(attempt, Attempt::Hedged));
        self.has_hedged
            .then(|| overdue.map(|(node, _)| node.clone()).collect())
    }

    /// Handles the reply to a request that was sent under `ring`. `page` is `None` if the owner
    /// rejected the request or is unreachable.
    pub(super) fn replied(
        &mut self,
        now_ms: u64,
        ring: RingId,
        node: NodeName,
        page: Option<EntryPage>,
    ) {
        if self.ring != Some(ring) {
            return;
        }
        self.resends.remove(&node);
        match page {
            Some(page) => {
                self.attempts.remove(&node);
                self.pages.insert(node, page);
            }
            None => {
                let rejected = Attempt::Rejected { at_ms: now_ms };
                self.attempts.insert(node, rejected);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::coverage::Cursor;

    use super::*;
    use crate::test_node::ring;

    const HEDGE_MS: u64 = 150;

    impl PageRead {
        fn step_of(&mut self, now_ms: u64, ring: RingId, r: usize) -> Option<Step> {
            let owners = ["a", "c", "b"].map(NodeName::from);
            self.step(now_ms, ring, &owners.each_ref(), r, |_| HEDGE_MS)
        }
    }

    fn page(next: u16) -> EntryPage {
        EntryPage {
            entries: Vec::new(),
            next: Cursor::start_of(next),
        }
    }

    fn read(node: &str) -> Option<Step> {
        Some(Step::Read(node.into()))
    }

    fn cover(node: &str, others: &[EntryPage]) -> Option<Step> {
        Some(Step::Cover(node.into(), others.to_vec()))
    }

    #[test]
    fn silent_and_busy_owners_are_replaced() {
        let (mut state, ring) = (PageRead::default(), ring().id());
        let step = |state: &mut PageRead, now_ms| state.step_of(now_ms, ring, 2);
        assert_eq!(step(&mut state, 0), read("c"));
        assert_eq!(step(&mut state, HEDGE_MS - 1), None);
        assert_eq!(step(&mut state, HEDGE_MS), read("b"));
        state.replied(200, ring, "b".into(), Some(page(1)));
        assert_eq!(step(&mut state, 200), cover("a", &[page(1)]));
        state.replied(200, ring, "a".into(), None);
        assert_eq!(step(&mut state, 200), None, "b must not count twice");
        state.replied(210, ring, "c".into(), Some(page(2)));
        assert_eq!(step(&mut state, 210), cover("c", &[page(1)]));
    }

    #[test]
    fn query_waits_only_for_the_first_reply_to_a_hedged_read() {
        let cases = [
            ("c", 151, vec![]),
            ("c", 900, vec![]),
            ("b", 151, vec!["c".into()]),
        ];
        for (first, at_ms, stragglers) in cases {
            let (mut state, ring) = (PageRead::default(), ring().id());
            assert_eq!(state.step_of(0, ring, 2), read("c"));
            assert_eq!(state.step_of(HEDGE_MS, ring, 2), read("b"));
            state.replied(at_ms, ring, first.into(), Some(page(1)));
            assert_eq!(state.step_of(at_ms, ring, 2), cover("a", &[page(1)]));
            assert_eq!(state.stragglers(&"a".into()), Some(stragglers));
        }
    }

    #[test]
    fn entries_read_under_another_ring_do_not_count() {
        let (mut state, mut newer) = (PageRead::default(), ring());
        newer.epoch.0 += 1;
        let (old, new) = (ring().id(), newer.id());
        assert_eq!(state.step_of(0, old, 2), read("c"));
        state.replied(0, old, "c".into(), Some(page(1)));
        assert_eq!(state.step_of(0, new, 2), read("c"));
        state.replied(0, old, "b".into(), Some(page(1)));
        assert_eq!(state.step_of(HEDGE_MS, new, 2), read("b"));
    }

    #[test]
    fn unanswered_request_is_resent() {
        let (mut state, ring) = (PageRead::default(), ring().id());
        let owners = ["a", "b"].map(NodeName::from);
        let step = |state: &mut PageRead, now_ms| {
            state.step(now_ms, ring, &owners.each_ref(), 2, |_| HEDGE_MS)
        };
        assert_eq!(step(&mut state, 0), read("b"));
        assert_eq!(step(&mut state, HEDGE_MS), read("a"));
        state.replied(HEDGE_MS, ring, "a".into(), Some(page(1)));
        for at_ms in [1_000, 3_000] {
            assert_eq!(step(&mut state, at_ms - 1), None);
            assert_eq!(step(&mut state, at_ms), cover("b", &[page(1)]));
        }
    }

    #[test]
    fn single_replica_runs_the_query_directly() {
        let step = PageRead::default().step_of(0, ring().id(), 1);
        assert_eq!(step, cover("a", &[]));
    }
}
