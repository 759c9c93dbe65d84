//! The end of a copy when the number of partitions changes, and the copies that take over what it holds.
//!
//! To its heirs that is like a quick restart which lost nothing: sessions and comparisons are over and begin anew, what is stored and
//! what is noted of it goes on. Whoever waits for an answer gets it, or is told to ask again by the next ring.

use rkv_messages::message::{Answer, CopyId};
use rkv_ring::PartitionCount;
use rkv_storage::Store;

use super::commands::answer;
use super::floors::Sweep;
use super::forwarding::Gated;
use super::hints::Hinting;
use super::leaving::Leaving;
use super::{Actor, Cx, Effect, Event};
use crate::phase::{Phase, Record};
use crate::vnode::Vnode;

/// A copy that is to take over slots of others.
pub(crate) struct Heir {
    pub(crate) id: CopyId,
    /// One of so many.
    pub(crate) partitions: PartitionCount,
    /// What is noted of it.
    pub(crate) record: Option<Record>,
    pub(crate) vnode: Box<dyn Vnode>,
    /// See [`Actor::new`].
    pub(crate) seed: u64,
    /// Now.
    pub(crate) now_ms: u64,
}

impl Actor {
    /// Ends what is under way with others. Not while entries are on their way to hints, or out: what is left of those would be taken
    /// for entries of the heirs.
    pub(super) fn close(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.absorbing || self.leaving.dropping || self.is_left_over() {
            return;
        }
        self.is_closed = true;
        self.in_line_with = None;
        self.giving.take();
        self.incoming = None;
        self.catch_up = None;
        self.catch_up_place = None;
        self.repair.forget();
        self.hinting = Hinting::default();
        self.sweep = Sweep::default();
        self.leaving.begin_proof();
        for (_, relay) in std::mem::take(&mut self.relays) {
            answer(relay.to, Answer::NotOwner(cx.view.id()), effects);
        }
        self.open_gates(cx, effects);
    }

    /// Whether it takes nothing on any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// What happens to a copy that is closed: only that its writes land.
    pub(super) fn closed_step(&mut self, cx: &Cx<'_>, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Command(asked) => answer(asked.to, Answer::NotOwner(cx.view.id()), effects),
            Event::Landed { token, result } => {
                self.landed(cx, token, result, effects);
                self.open_gates(cx, effects);
            }
            _ => {}
        }
    }

    /// The target of a move will not say any more whether it has these.
    fn open_gates(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        for Gated { due, .. } in std::mem::take(&mut self.gated) {
            let said = match due.spread {
                None => Answer::Moved(cx.view.id()),
                Some(_) => Answer::Failed {
                    text: "the number of partitions has just changed".to_owned(),
                    maybe_applied: true,
                },
            };
            answer(due.to, said, effects);
        }
    }

    /// What is noted of it.
    pub(crate) fn kept(&self) -> Option<Record> {
        self.noted(&self.phase)
    }

    /// The copy that takes over its slots of `parts`, which are closed and have nothing under way.
    pub(crate) fn heir(
        heir: Heir,
        parts: &mut [impl std::ops::DerefMut<Target = Actor>],
        store: &dyn Store,
    ) -> Actor {
        let Heir {
            id,
            partitions,
            record,
            vnode,
            seed,
            now_ms,
        } = heir;
        let cluster = parts[0].cluster;
        let phase = record.as_ref().map_or(Phase::Absent, |it| it.phase.clone());
        let mut heir = Actor::new(id, cluster, partitions, phase, vnode, seed);
        heir.leaving = Leaving::since(now_ms);
        heir.standing.places = record.as_ref().and_then(|record| record.places);
        heir.reaped = record.map_or(0, |record| record.reaped);
        let holdings: Vec<_> = parts.iter().map(|part| &part.holding).collect();
        heir.holding.inherit(&holdings, store, &*heir.vnode);
        for part in parts {
            // What such a walk has not come to is not noted.
            if part.shrinking.is_under_way() {
                heir.holding.note_end(Some(0));
            }
            if part.reaping.is_under_way() {
                heir.holding.note_trace(Some(0));
            }
            let holding = &heir.holding;
            let is_mine = |key: &bytes::Bytes| holding.is_place_of(key);
            heir.spreads.take_over(&mut part.spreads, is_mine);
            heir.repairs += std::mem::take(&mut part.repairs);
        }
        heir
    }

    /// Counts what was estimated.
    pub(crate) fn count_estimated(&mut self, store: &dyn Store) {
        self.holding.count_estimate(store, &*self.vnode);
    }
}
