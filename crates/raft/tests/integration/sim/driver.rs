//! The simulated driver: passes events to replicas and executes their effects.

use std::collections::{BTreeMap, VecDeque};

use rkv_raft::{
    Delivery, Effect, Event, Group, Members, Message, PersistentState, Record, ReplicaId,
    ReplicaTombstone, SnapshotMeta,
};

use super::checks::Verdict;
use super::state::State;
use super::store::{Landed, Op, Replica};
use super::{Fault, MS, NODES, SimEvent, World, initial_members};

impl World {
    /// Passes an event to the replica on `node`, if there is one.
    pub(crate) fn feed(&mut self, node: usize, event: Event) -> Verdict {
        if let Some(deferred) = &mut self.stores[node].paused {
            deferred.push(event);
            return Ok(());
        }
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let now = self.clock_ms(node);
            let Some(replica) = &mut self.stores[node].replica else {
                return Ok(());
            };
            let mut effects = Vec::new();
            replica.group.step(now, event, &mut effects);
            for effect in effects {
                events.extend(self.execute(node, effect)?);
            }
        }
        self.plan_tick(node);
        self.sync(node);
        Ok(())
    }

    /// Returns the time of a node's monotonic clock.
    fn clock_ms(&self, node: usize) -> u64 {
        self.now * self.clock_percent[node] / 100 / MS
    }

    fn plan_tick(&mut self, node: usize) {
        let Some(replica) = &mut self.stores[node].replica else {
            return;
        };
        if let Some(due) = replica.group.due()
            && due < replica.ticks_at
        {
            replica.ticks_at = due;
            let instance = replica.instance;
            let at = (due * MS * 100).div_ceil(self.clock_percent[node]);
            let after = at.saturating_sub(self.now);
            self.at(after, SimEvent::Tick { node, instance });
        }
    }

    pub(crate) fn tick(&mut self, node: usize, instance: u64) -> Verdict {
        let now = self.clock_ms(node);
        let replica = self.stores[node].replica.as_mut();
        let Some(replica) = replica.filter(|replica| replica.instance == instance) else {
            return Ok(());
        };
        if replica.ticks_at <= now {
            replica.ticks_at = u64::MAX;
        }
        match replica.group.due().is_some_and(|due| due <= now) {
            true => self.feed(node, Event::Tick),
            false => {
                self.plan_tick(node);
                Ok(())
            }
        }
    }

    fn execute(&mut self, node: usize, effect: Effect) -> Result<Option<Event>, String> {
        let replica = self.stores[node]
            .replica
            .as_mut()
            .expect("the replica that emitted the effect exists");
        let (id, instance) = (replica.id.clone(), replica.instance);
        match effect {
            Effect::Write { write, records, .. } => {
                for record in &records {
                    replica.follow(record);
                }
                self.stores[node]
                    .queue
                    .push_back(Op::Raft(instance, write, records));
                let acks_early = self.fault == Some(Fault::AckBeforeSync);
                return Ok(acks_early.then_some(Event::Landed { write }));
            }
            Effect::Send { to, message } => self.send(id, to, message)?,
            Effect::Inquire => {
                for to in (0..NODES).filter(|to| *to != node) {
                    let from = id.clone();
                    self.soon(3 * MS, SimEvent::Inquiry { from, to });
                }
            }
            Effect::Apply {
                index,
                entry,
                request,
            } => {
                let reply = replica.state.apply(index, &entry);
                self.checks.applies(&id, &entry, &replica.state)?;
                self.stores[node]
                    .queue
                    .push_back(Op::Apply(instance, index, entry));
                if let (Some(request), Some(reply)) = (request, reply) {
                    self.answer(request, reply)?;
                }
            }
            Effect::ReadAt { request, index } => {
                assert!(
                    replica.state.applied >= index,
                    "the read index is applied before the read"
                );
                self.answer_read(node, request)?;
            }
            Effect::Refused { request, .. } => self.refuse(request),
            Effect::SendSnapshot { to } => {
                let state = replica.state.clone();
                let base = replica
                    .group
                    .head(state.applied)
                    .expect("the applied index is in the log");
                let state = Box::new(state);
                let from = id;
                self.soon(
                    100 * MS,
                    SimEvent::Snapshot {
                        from,
                        to,
                        base,
                        state,
                    },
                );
            }
            Effect::Discard { index } => drop(replica.staged.remove(&index)),
            Effect::Role(_) => {}
            Effect::Leave => self.leave(node, &id, instance),
            Effect::Stopped { index, error } => {
                return Err(format!("{id} stops at {index}: {error}"));
            }
        }
        Ok(None)
    }

    fn leave(&mut self, node: usize, id: &ReplicaId, instance: u64) {
        self.counts.departures += 1;
        let store = &mut self.stores[node];
        store.replica = None;
        let number = match self.fault {
            Some(Fault::NoTombstones) => 0,
            _ => id.number,
        };
        store.stone.left.insert(number);
        store.queue.push_back(Op::Leave(instance, number));
    }

    fn send(&mut self, from: ReplicaId, to: ReplicaId, message: Message) -> Verdict {
        if let Message::Append(append) = &message {
            self.checks.leads(&from, append.term)?;
        }
        if let Message::Voted {
            term,
            is_granted: true,
            ..
        } = &message
        {
            self.checks.votes(&from, *term, &to)?;
            // Crash soon after voting, to test that the vote is durable.
            if self.rng.chance(200) {
                let node = self.node_of(&from);
                self.soon(10 * MS, SimEvent::Down { node });
            }
        }
        let copies = 1 + u64::from(!self.is_healed && self.rng.chance(20));
        for _ in 0..copies {
            let within = self.delay(&message);
            let (from, to, message) = (from.clone(), to.clone(), message.clone());
            self.soon(within, SimEvent::Deliver { from, to, message });
        }
        Ok(())
    }

    /// Returns the maximum delay of a message. Vote requests are often delayed, so that several
    /// candidates share a term.
    fn delay(&mut self, message: &Message) -> u64 {
        let is_vote = matches!(message, Message::Vote { .. });
        match self.is_healed {
            false if self.rng.chance(20) => 600 * MS,
            false if is_vote && self.rng.chance(500) => 100 * MS,
            _ => 3 * MS,
        }
    }

    /// Decides whether a message is delivered.
    fn is_delivered(&mut self, from: &ReplicaId, to: usize) -> bool {
        let from = self.node_of(from);
        self.stores[to].is_up && !self.cut[from][to] && !self.rng.chance(self.loss_per_mille)
    }

    pub(crate) fn node_of(&self, id: &ReplicaId) -> usize {
        let mut stores = self.stores.iter();
        let node = stores.position(|store| store.site.node == id.site.node);
        node.expect("all nodes are known")
    }

    pub(crate) fn deliver(&mut self, from: ReplicaId, to: ReplicaId, message: Message) -> Verdict {
        let node = self.node_of(&to);
        if !self.is_delivered(&from, node) || self.stores[node].site != to.site {
            return Ok(());
        }
        let store = &self.stores[node];
        let here = store.replica.as_ref().map(|replica| &replica.id);
        match ReplicaTombstone::receive(Some(&store.stone), here, to.number) {
            Delivery::Deliver => {}
            Delivery::Create => self.create(node, to)?,
            Delivery::Drop => return Ok(()),
        }
        self.feed(node, Event::Heard { from, message })
    }

    pub(crate) fn deliver_inquiry(&mut self, from: ReplicaId, to: usize) -> Verdict {
        let message = Message::Inquire;
        match self.is_delivered(&from, to) {
            true => self.feed(to, Event::Heard { from, message }),
            false => Ok(()),
        }
    }

    /// Opens an empty replica.
    fn create(&mut self, node: usize, id: ReplicaId) -> Verdict {
        self.instances += 1;
        let instance = self.instances;
        self.stores[node]
            .queue
            .push_back(Op::Open(instance, id.clone()));
        self.open(
            node,
            id,
            instance,
            PersistentState::default(),
            State::default(),
        )
    }

    pub(crate) fn open(
        &mut self,
        node: usize,
        id: ReplicaId,
        instance: u64,
        saved: PersistentState,
        state: State,
    ) -> Verdict {
        let (seed, now) = (self.rng.draw(), self.clock_ms(node));
        let group = Group::open(id.clone(), saved, seed, now, self.options.clone());
        let group = group.map_err(|error| format!("{id}: {error}"))?;
        self.stores[node].replica = Some(Replica {
            id,
            instance,
            group,
            state,
            staged: BTreeMap::new(),
            ticks_at: u64::MAX,
        });
        let target = self.targets[self.stores[node].epoch].clone();
        self.feed(node, Event::Target(target))
    }

    /// Passes the ring's latest epoch to a node. The first epoch names the initial members.
    pub(crate) fn learn(&mut self, node: usize) -> Verdict {
        let within = if !self.is_healed && self.rng.chance(100) {
            2_000
        } else {
            200
        };
        self.soon(within * MS, SimEvent::Learn { node });
        if !self.stores[node].is_up || self.is_over {
            return Ok(());
        }
        self.stores[node].epoch = self.targets.len() - 1;
        let target = self.targets[self.targets.len() - 1].clone();
        let store = &self.stores[node];
        let here = store.replica.as_ref().map(|replica| replica.id.clone());
        let initial_member = initial_members()
            .into_iter()
            .find(|initial_member| initial_member.site == store.site);
        if let Some(initial_member) = initial_member {
            let delivery =
                ReplicaTombstone::receive(Some(&store.stone), here.as_ref(), initial_member.number);
            if delivery == Delivery::Create {
                self.create(node, initial_member)?;
            }
            if delivery != Delivery::Drop {
                self.feed(node, Event::Found(Members::of(initial_members())))?;
            }
        }
        self.set_clock(node)?;
        self.feed(node, Event::Target(target))
    }

    /// Sets a wall clock that is skewed, sometimes jumps, and is not always trusted.
    fn set_clock(&mut self, node: usize) -> Verdict {
        let jump = if self.rng.chance(50) { 1 << 35 } else { 100 };
        let unix_ms = self.now / MS + self.rng.below(jump);
        let unix_ms = self.rng.chance(700).then_some(unix_ms);
        self.feed(node, Event::Clock { unix_ms })
    }

    pub(crate) fn snapshot(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        base: SnapshotMeta,
        state: State,
    ) -> Verdict {
        let node = self.node_of(&to);
        if self.is_delivered(&from, node) {
            let store = &mut self.stores[node];
            let replica = store.replica.as_ref().filter(|replica| replica.id == to);
            if let Some(replica) = replica {
                let state = match self.fault {
                    Some(Fault::SessionsForgotten) => state.without_sessions(),
                    _ => state.reopened(),
                };
                self.counts.snapshots += 1;
                store
                    .queue
                    .push_back(Op::Stage(replica.instance, base, state));
                self.sync(node);
            }
        }
        let sender = self.node_of(&from);
        self.feed(sender, Event::SnapshotEnded { to })
    }

    /// Starts a group commit of all queued writes, unless one is in progress.
    fn sync(&mut self, node: usize) {
        let store = &mut self.stores[node];
        if store.is_syncing || store.queue.is_empty() {
            return;
        }
        store.is_syncing = true;
        let (boot, writes) = (store.boot, store.queue.len());
        let is_slow = !self.is_healed && self.rng.chance(10);
        let within = if is_slow { 60 * MS } else { 3 * MS };
        self.soon(within, SimEvent::Synced { node, boot, writes });
    }

    pub(crate) fn synced(&mut self, node: usize, boot: u64, writes: usize) -> Verdict {
        let store = &mut self.stores[node];
        if store.boot != boot {
            return Ok(());
        }
        store.is_syncing = false;
        let landed: Vec<Op> = store.queue.drain(..writes).collect();
        let landed = landed.into_iter().filter_map(|op| store.disk.persist(op));
        for (instance, landed) in landed.collect::<Vec<_>>() {
            let replica = self.stores[node].replica.as_mut();
            let Some(replica) = replica.filter(|replica| replica.instance == instance) else {
                continue;
            };
            let event = match landed {
                Landed::Write(write) => Event::Landed { write },
                Landed::Synced(index) => Event::Synced { index },
                Landed::Staged(staged) => {
                    let (base, state) = *staged;
                    replica.staged.insert(base.at.index, state);
                    Event::Received(base)
                }
            };
            self.feed(node, event)?;
        }
        self.sync(node);
        Ok(())
    }
}

impl Replica {
    /// Applies a record's effect on the in-memory state.
    fn follow(&mut self, record: &Record) {
        match record {
            Record::Base(_) => self.state.applied = self.state.applied.max(1),
            Record::Install { index } => {
                self.state = self.staged.remove(index).expect("the snapshot was staged");
            }
            _ => {}
        }
    }
}
