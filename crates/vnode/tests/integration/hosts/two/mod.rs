//! A fixture: two nodes, a service that keeps the largest value, and one handoff between them.

#![allow(dead_code)] // each test module uses only part of the fixture

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{
    Answer, Command, Message, Report, Role, ServiceId, Totals, TransferKind, TransferReport,
    VnodeId,
};
use rkv_ring::{NodeName, Partition, Ring, Slot, moves};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::actor::Actor;
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Context, Decision, Merged, Phase, Service, Settings, Vnode};

pub(crate) const LARGEST: ServiceId = ServiceId(9);

/// A service that keeps the largest value written to each key.
pub(crate) struct Largest;

impl Service for Largest {
    fn id(&self) -> ServiceId {
        LARGEST
    }

    fn name(&self) -> &'static str {
        "largest"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Largest)
    }
}

impl Vnode for Largest {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision {
        let Command::Put { key, .. } = command else {
            return Decision::Answer(Answer::Busy, Bytes::new());
        };
        let held = (cx.held)(&key).expect("the store is readable");
        match self.merge(held.as_ref(), &body) {
            Merged::Unchanged => Decision::Held { key },
            Merged::Changed(value) => Decision::Write {
                key,
                value,
                answer: Answer::Stored,
                known: None,
            },
        }
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        match held {
            Some(held) if held >= incoming => Merged::Unchanged,
            _ => Merged::Changed(incoming.clone()),
        }
    }
}

/// A cluster of the bootstrap node `a` and the joining node `b`.
pub(crate) struct Two {
    pub(crate) trial: TestRing,
    /// The ring that lists one handoff from `a` to `b`.
    pub(crate) joined: Ring,
    /// The arrival time and size in bytes of each transferred page.
    pub(crate) pages: Vec<(u64, usize)>,
}

impl Two {
    /// Starts both nodes. `b` has not joined yet.
    pub(crate) fn new() -> Two {
        Two::sending(0)
    }

    /// Like [`Two::new`], but `b` has bootstrapped its own cluster, as a node does by default.
    pub(crate) fn separate_clusters() -> Two {
        Two::started(0, TestRing::start_alone)
    }

    /// Like [`Two::new`], with a bandwidth limit for transfers.
    pub(crate) fn sending(bytes_per_s: u64) -> Two {
        Two::started(bytes_per_s, TestRing::start)
    }

    fn started(bytes_per_s: u64, start: fn(&mut TestRing, &str)) -> Two {
        let settings = Settings {
            bytes_per_s,
            ..SETTINGS
        };
        let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Ping), Arc::new(Largest)] };
        let mut trial = TestRing::found("a", 1, settings, services);
        start(&mut trial, "b");
        let mut joined = trial.joined("b");
        // A single handoff is easier to observe.
        let first = *joined.moves.keys().next().expect("b receives a partition");
        joined.moves.retain(|partition, _| *partition == first);
        joined.next.retain(|partition, _| *partition == first);
        Two {
            trial,
            joined,
            pages: Vec::new(),
        }
    }

    /// Returns the partition that is handed off.
    pub(crate) fn moving(&self) -> Partition {
        *self
            .joined
            .moves
            .keys()
            .next()
            .expect("there is one handoff")
    }

    /// Stores `count` entries of `size` bytes in that partition.
    pub(crate) fn fill(&mut self, count: usize, size: usize) {
        for i in 0..count {
            let answer = self.put(Role::Owner, i, size, Vec::new());
            assert_eq!(answer, Answer::Stored);
        }
    }

    /// Puts an entry on `a` in the first slot of that partition.
    pub(crate) fn put(
        &mut self,
        role: Role,
        i: usize,
        size: usize,
        hint_for: Vec<NodeName>,
    ) -> Answer {
        let slot = *self.joined.partitions.slots(self.moving()).start();
        self.put_in(slot, role, i, size, hint_for)
    }

    /// Puts an entry on `a` at offset `slot` within that partition.
    pub(crate) fn put_at(&mut self, i: usize, slot: u16, size: usize) {
        let first = *self.joined.partitions.slots(self.moving()).start();
        let answer = self.put_in(first + slot, Role::Owner, i, size, Vec::new());
        assert_eq!(answer, Answer::Stored);
    }

    fn put_in(
        &mut self,
        slot: u16,
        role: Role,
        i: usize,
        size: usize,
        hint_for: Vec<NodeName>,
    ) -> Answer {
        let name = format!("key{i}");
        let key = StoreKey::entry(Space::Data, LARGEST.0, slot, 0, name.as_bytes());
        let command = Command::Put { key, hint_for };
        let body = Bytes::from(vec![b'x'; size]);
        let place = (LARGEST, Slot(slot));
        let (answer, _) = self.trial.ask_as(role, "a", place, command, body);
        answer
    }

    /// Returns the totals of a node's replica of that partition.
    pub(crate) fn totals(&self, node: &str) -> Totals {
        let copy = VnodeId {
            service: LARGEST,
            partition: self.moving(),
        };
        let totals = |_: &Phase, actor: &Actor| actor.totals();
        self.trial
            .host(node)
            .inspect(copy, totals)
            .expect("the replica exists")
    }

    /// Like [`Two::arrive_one`], but passes the message to `look` instead of recording it.
    pub(crate) fn arrive_with(&mut self, mut look: impl FnMut(&Message)) -> bool {
        let in_flight = self.trial.next();
        let is_some = in_flight.is_some();
        if let Some(in_flight) = in_flight {
            look(&in_flight.2);
            self.trial.arrive(in_flight);
        }
        is_some
    }

    /// Advances time by `ms` and delivers all messages.
    pub(crate) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.trial.tick();
            while self.arrive_one() {}
        }
    }

    /// Delivers the next message. Returns whether there was one.
    pub(crate) fn arrive_one(&mut self) -> bool {
        let Some(in_flight) = self.trial.next() else {
            return false;
        };
        if let Message::HandoffItems { body, .. }
        | Message::Fill { body, .. }
        | Message::Compared { body, .. } = &in_flight.2
        {
            self.pages.push((self.trial.now_ms(), body.len()));
        }
        self.trial.arrive(in_flight);
        true
    }

    /// Waits until the handoff is ready, then completes it.
    pub(crate) fn complete(&mut self) {
        while !self.is_ready() {
            self.pass(50);
        }
        let mut ring = self.joined.clone();
        assert!(moves::complete(&mut ring, self.moving()));
        ring.epoch.0 += 1;
        self.trial.adopt(ring);
    }

    /// Returns whether the handoff only waits for the next epoch.
    pub(crate) fn is_ready(&self) -> bool {
        let waiting_for = self.transfer(TransferKind::Ownership).waiting_for;
        waiting_for.as_deref() == Some("the next epoch")
    }

    /// Returns the status report of `a`.
    pub(crate) fn report(&self) -> Report {
        self.trial.host("a").report()
    }

    /// Returns the only transfer of this kind that `a` reports.
    pub(crate) fn transfer(&self, kind: TransferKind) -> TransferReport {
        let transfers = self.report().transfers;
        let mut matching = transfers.into_iter().filter(|t| t.kind == kind);
        let only = matching.next().expect("a transfer is reported");
        assert_eq!(matching.next(), None, "only one transfer is reported");
        only
    }
}
