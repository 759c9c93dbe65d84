//! Drops a copy that has left the row, once that is safe.
//!
//! It is kept until it was compared with the owners entry by entry and what they lacked was sent, every reachable member
//! routes by the ring or has failed to for long, and the grace has passed. The new owner alone is enough, unless it already
//! held a place of the row or has voted in another owner's place: a write must have as many holders afterwards as it had
//! votes.

use rkv_messages::message::Answer;
use rkv_ring::NodeName;
use rkv_storage::{Error, Space, StoreKey};

use super::commands::answer;
use super::writes::Then;
use super::{Actor, Cx, Effect};
use crate::compare::{Aim, Comparison};
use crate::fault::Fault;
use crate::hint::Hint;
use crate::holding::Write;
use crate::phase::Phase;

/// For how many rounds of comparisons a copy waits for members that do not follow the ring. One whose disk is full cannot, and
/// it is then as if it could not be reached: nobody takes its requests by an older ring, whether or not the copy is there.
const ROUNDS: u64 = 3;

/// How soon a disk that refused to let a dropped copy go is asked again.
const AGAIN_MS: u64 = 1_000;

/// The end of a copy.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    /// Comparisons under way with those who must cover it.
    pub(crate) proofs: Vec<Comparison>,
    /// Whether they all came to their end.
    pub(crate) proven: bool,
    since_ms: u64,
    /// Its entries are on their way out.
    pub(super) dropping: bool,
}

impl Leaving {
    /// Of a copy that takes over what others held: what they had waited for is not known.
    pub(super) fn since(now_ms: u64) -> Leaving {
        Leaving {
            since_ms: now_ms,
            ..Leaving::default()
        }
    }

    /// What was proven no longer counts: the owners may be others.
    pub(super) fn begin_proof(&mut self) {
        self.proofs.clear();
        self.proven = false;
    }
}

impl Actor {
    /// The ring no longer names this node for the partition; `to`: who took its place, if it is known.
    pub(super) fn leave_row(
        &mut self,
        cx: &Cx<'_>,
        to: Option<NodeName>,
        effects: &mut Vec<Effect>,
    ) {
        self.vnode.stop();
        self.catch_up = None;
        self.catch_up_place = None;
        self.repair.forget();
        self.leaving.begin_proof();
        self.leaving.since_ms = cx.now_ms;
        self.enter(cx, Phase::Draining { to }, Then::Nothing, effects);
        for (_, relay) in std::mem::take(&mut self.relays) {
            answer(relay.to, Answer::NotOwner(cx.view.id()), effects);
        }
    }

    /// Proves that the owners cover the copy, and drops it when they do.
    pub(super) fn run_drain(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Phase::Draining { to } = &self.phase else {
            return self.drop_leftovers(cx, effects);
        };
        if cx.settings.fault == Fault::DeleteSourceEarly {
            return self.drop_copy(cx, effects);
        }
        if self.holding.in_flight() > 0 || self.leaving.dropping {
            return;
        }
        if self.leaving.proofs.is_empty() && !self.leaving.proven {
            self.leaving.proofs = self.proofs(cx, to.as_ref());
            // Where no other program has the service, nobody could cover what is held. An empty copy needs nobody.
            let is_empty = self.holding.totals().entries == 0 && self.holding.hints() == 0;
            self.leaving.proven = self.leaving.proofs.is_empty() && is_empty;
        }
        self.pump_comparisons(cx, effects);
        let proofs = &self.leaving.proofs;
        if !proofs.is_empty() && proofs.iter().all(Comparison::is_done) {
            self.leaving.proofs.clear();
            self.leaving.proven = true;
        }
        // A node that leaves the cluster has nothing left to answer: it need not wait.
        let grace_ms = if cx.view.serves() {
            cx.settings.grace_ms
        } else {
            0
        };
        let waited_ms = cx.now_ms.saturating_sub(self.leaving.since_ms);
        let is_all = cx.view.all_reachable_agree()
            || waited_ms >= grace_ms + ROUNDS * cx.settings.anti_entropy_ms;
        if self.leaving.proven && waited_ms >= grace_ms && is_all {
            self.drop_copy(cx, effects);
        }
    }

    /// Comparisons with who took its place or, when that is no owner any more or had a place already, with all owners.
    fn proofs(&self, cx: &Cx<'_>, to: Option<&NodeName>) -> Vec<Comparison> {
        let row = cx.view.ring().row(self.id.partition);
        let places = |of: &NodeName| row.iter().filter(|node| *node == of).count();
        let with = match to {
            Some(to) if places(to) == 1 => vec![to.clone()],
            _ => cx.view.owners_of(self.id),
        };
        with.into_iter()
            .filter(|node| node != cx.view.me())
            .map(|node| Comparison::new(self.id, node, Aim::Cover, &self.holding))
            .collect()
    }

    pub(super) fn drop_copy(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Ok(writes) = self.hints_with_entries(cx) else {
            return;
        };
        if !writes.is_empty() {
            self.write(cx, writes, true, Then::Nothing, effects);
        }
        self.leaving.dropping = true;
        self.leaving.begin_proof();
        if cx.settings.fault != Fault::MergeIntoLeftover {
            self.drop_entries(effects);
        }
        self.enter(cx, Phase::Absent, Then::Nothing, effects);
    }

    /// Whether a disk refused to let go of what a dropped copy held.
    pub(crate) fn is_left_over(&self) -> bool {
        self.phase == Phase::Absent && self.holding.totals().entries > 0
    }

    /// Drops what is left over: it takes space, and a restart would offer it to the owners, who may have deleted it since.
    fn drop_leftovers(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let is_busy = self.holding.in_flight() > 0 || self.leaving.dropping;
        let is_due = cx.now_ms >= self.leaving.since_ms + AGAIN_MS;
        let is_kept = cx.settings.fault == Fault::MergeIntoLeftover;
        if self.is_left_over() && is_due && !is_busy && !is_kept {
            self.leaving.since_ms = cx.now_ms;
            self.drop_entries(effects);
        }
    }

    fn drop_entries(&mut self, effects: &mut Vec<Effect>) {
        self.leaving.dropping = true;
        let token = self.holding.drop_all(Space::Data, effects);
        self.then.push_back((token, Then::Nothing));
    }

    /// A hint of a key alone says "what this node holds": it takes the entry along before that goes.
    fn hints_with_entries(&self, cx: &Cx<'_>) -> Result<Vec<Write>, Error> {
        let mut writes = Vec::new();
        if self.holding.hints() == 0 {
            return Ok(writes);
        }
        let (from, to) = self.holding.range(Space::Hint);
        let all = usize::MAX;
        let page = self.holding.page(cx.store, &from, &to, all, all)?;
        for (key, raw) in page.entries {
            let Some(mut hint) = Hint::decode(raw).filter(|hint| hint.entry.is_none()) else {
                continue;
            };
            let data_key = StoreKey::respace(&key, Space::Data);
            hint.entry = self.holding.get(cx.store, &data_key)?;
            let kept = hint.entry.is_some().then(|| hint.encode());
            writes.push(Write::new(key, kept));
        }
        Ok(writes)
    }
}
