//! A set of replicas whose writes complete instantly, connected by a [`Link`].

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rkv_raft::{
    Content, Effect, Entry, Event, Group, Members, Message, Options, PersistentState, Proposal,
    Rejection, ReplicaId, RequestId, Role, StoreAddress, StoreId,
};
use rkv_ring::NodeName;

pub(crate) fn replica(name: &str, number: u64) -> ReplicaId {
    let site = StoreAddress {
        node: NodeName::from(name),
        store: StoreId(number),
    };
    ReplicaId { site, number }
}

/// Returns the replica at `index` of a cluster that [`Cluster::over`] has created.
pub(crate) fn id(index: usize) -> ReplicaId {
    replica(&format!("n{}", index + 1), index as u64 + 1)
}

/// A message with its sender and recipient.
pub(crate) struct Envelope {
    pub(crate) from: ReplicaId,
    pub(crate) to: ReplicaId,
    pub(crate) message: Message,
}

impl Envelope {
    fn delivery(self) -> (ReplicaId, Event) {
        let Envelope { from, to, message } = self;
        (to, Event::Heard { from, message })
    }
}

/// A model of the network between the replicas.
pub(crate) trait Link {
    /// Accepts a message. Returns it if it arrives instantly.
    fn send(&mut self, now: u64, envelope: Envelope) -> Option<Envelope>;

    /// Begins the next millisecond.
    fn tick(&mut self) {}

    /// Returns the next message that has arrived by `now`.
    fn next_arrival(&mut self, _now: u64) -> Option<Envelope> {
        None
    }
}

/// A link without delay or loss.
#[derive(Default)]
pub(crate) struct Ideal;

impl Link for Ideal {
    fn send(&mut self, _: u64, envelope: Envelope) -> Option<Envelope> {
        Some(envelope)
    }
}

/// The replicas, and a record of their effects.
#[derive(Default)]
pub(crate) struct Cluster<L = Ideal> {
    pub(crate) now: u64,
    pub(crate) link: L,
    pub(crate) options: Options,
    pub(crate) groups: BTreeMap<ReplicaId, Group>,
    /// The commands that each replica has applied, and its applied index.
    pub(crate) applied: BTreeMap<ReplicaId, Vec<Bytes>>,
    pub(crate) applied_index: BTreeMap<ReplicaId, u64>,
    /// The number of proposals.
    pub(crate) proposed: usize,
    pub(crate) completed: Vec<RequestId>,
    pub(crate) refused: Vec<(RequestId, Rejection)>,
    /// The start time of each read, by request ID, and the latencies of the served ones.
    read_starts: Vec<u64>,
    pub(crate) read_latencies: Vec<u64>,
    /// The replicas that have started to serve as the leader, in order.
    pub(crate) leaders: Vec<ReplicaId>,
    pub(crate) stopped: Vec<ReplicaId>,
}

impl Cluster {
    /// Returns a newly bootstrapped group of three.
    pub(crate) fn of_three() -> Cluster {
        Cluster::of(&[replica("a", 1), replica("b", 2), replica("c", 3)])
    }

    pub(crate) fn of(voters: &[ReplicaId]) -> Cluster {
        let mut cluster = Self::default();
        for voter in voters {
            cluster.open(voter, PersistentState::default());
            let members = Members::of(voters.iter().cloned());
            cluster.step(voter, Event::Found(members));
        }
        cluster
    }

    /// Advances time from timer to timer until `ready` holds. Panics after one simulated minute.
    pub(crate) fn wait(&mut self, ready: impl Fn(&Cluster) -> bool) {
        let end = self.now + 60_000;
        while !ready(self) {
            assert!(self.now < end, "timed out waiting for the condition");
            let next = self.groups.values().filter_map(Group::due).min();
            self.now = next.unwrap_or(end).max(self.now + 1).min(end);
            self.run_timers();
        }
    }

    pub(crate) fn leader(&mut self) -> ReplicaId {
        self.wait(|cluster| !cluster.leaders.is_empty());
        self.leaders.last().unwrap().clone()
    }

    /// Returns the first replica other than `leader`.
    pub(crate) fn follower_of(&self, leader: &ReplicaId) -> ReplicaId {
        let follower = self.groups.keys().find(|id| *id != leader);
        follower.unwrap().clone()
    }
}

impl<L: Link + Default> Cluster<L> {
    /// Returns a group of three that has run for `ms` and is led by its first replica.
    pub(crate) fn over(link: L, options: Options, ms: u64) -> Cluster<L> {
        let mut cluster = Cluster {
            link,
            options,
            ..Cluster::default()
        };
        let ids = [0, 1, 2].map(id);
        for id in &ids {
            cluster.open(id, PersistentState::default());
        }
        for id in &ids {
            cluster.step(id, Event::Found(Members::of(ids.clone())));
        }
        cluster.run_for(ms);
        assert_eq!(cluster.leaders.last(), Some(&ids[0]));
        cluster
    }

    pub(crate) fn open(&mut self, id: &ReplicaId, saved: PersistentState) {
        let options = self.options.clone();
        let group = Group::open(id.clone(), saved, id.number, self.now, options);
        self.groups.insert(id.clone(), group.unwrap());
    }

    /// Returns the replica [`id`]`(index)`.
    pub(crate) fn group(&mut self, index: usize) -> &mut Group {
        self.groups.get_mut(&id(index)).unwrap()
    }

    /// Passes an event to a replica, and processes all resulting events.
    pub(crate) fn step(&mut self, to: &ReplicaId, event: Event) {
        let mut events = VecDeque::from([(to.clone(), event)]);
        while let Some((id, event)) = events.pop_front() {
            let mut effects = Vec::new();
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            group.step(self.now, event, &mut effects);
            for effect in effects {
                events.extend(self.execute(&id, effect));
            }
        }
    }

    fn execute(&mut self, id: &ReplicaId, effect: Effect) -> Vec<(ReplicaId, Event)> {
        match effect {
            Effect::Write { write, .. } => return vec![(id.clone(), Event::Landed { write })],
            Effect::Send { to, message } => {
                let from = id.clone();
                let arrived = self.link.send(self.now, Envelope { from, to, message });
                return Vec::from_iter(arrived.map(Envelope::delivery));
            }
            Effect::SendSnapshot { to } => return self.send_snapshot(id, to),
            Effect::Apply {
                index,
                entry,
                request,
            } => {
                self.applied_index.insert(id.clone(), index);
                self.apply(id, entry, request);
            }
            Effect::ReadAt { request, .. } => {
                assert_eq!(
                    self.leaders.last(),
                    Some(id),
                    "a deposed leader serves a read"
                );
                self.read_latencies
                    .push(self.now - self.read_starts[request.0 as usize]);
                self.completed.push(request);
            }
            Effect::Refused { request, why } => self.refused.push((request, why)),
            Effect::Role(Role::Leader) => self.leaders.push(id.clone()),
            Effect::Stopped { .. } => self.stopped.push(id.clone()),
            _ => {}
        }
        Vec::new()
    }

    /// Transfers a snapshot, if the recipient exists.
    fn send_snapshot(&mut self, from: &ReplicaId, to: ReplicaId) -> Vec<(ReplicaId, Event)> {
        let ended = (from.clone(), Event::SnapshotEnded { to: to.clone() });
        let base = self.groups[from].head(self.applied_index[from]);
        let Some(base) = base.filter(|_| self.groups.contains_key(&to)) else {
            return vec![ended];
        };
        self.applied.insert(to.clone(), self.applied[from].clone());
        vec![(to, Event::Received(base)), ended]
    }

    fn apply(&mut self, id: &ReplicaId, entry: Entry, request: Option<RequestId>) {
        if let Content::Proposal(Proposal::Command { body, .. }) = entry.content {
            self.applied.entry(id.clone()).or_default().push(body);
            self.completed.extend(request);
        }
    }

    /// Advances time in steps of one millisecond.
    pub(crate) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now += 1;
            self.link.tick();
            while let Some(envelope) = self.link.next_arrival(self.now) {
                let (to, event) = envelope.delivery();
                self.step(&to, event);
            }
            self.run_timers();
        }
    }

    fn run_timers(&mut self) {
        let is_due = |group: &Group| group.due().is_some_and(|due| due <= self.now);
        let due = self.groups.iter().filter(|(_, group)| is_due(group));
        for id in Vec::from_iter(due.map(|(id, _)| id.clone())) {
            self.step(&id, Event::Tick);
        }
    }

    pub(crate) fn propose(&mut self, to: &ReplicaId, number: u64, body: &[u8]) {
        self.proposed += 1;
        let (request, body) = (RequestId(number), Bytes::copy_from_slice(body));
        let proposal = Proposal::Command { id: None, body };
        self.step(to, Event::Propose { request, proposal });
    }

    /// Sends a read and returns its ID.
    pub(crate) fn read(&mut self, to: &ReplicaId) -> RequestId {
        let request = RequestId(self.read_starts.len() as u64);
        self.read_starts.push(self.now);
        self.step(to, Event::Read { request });
        request
    }
}
