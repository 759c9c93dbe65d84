//! A node's simulated store: durable data and pending writes. A crash keeps a prefix of the pending
//! writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rkv_raft::{
    Entry, Event, Group, PersistentState, Record, ReplicaId, ReplicaTombstone, SnapshotMeta,
    StoreAddress, Vote,
};

use super::state::State;

/// A node and its current store.
pub(crate) struct Store {
    pub site: StoreAddress,
    pub is_up: bool,
    /// Incremented by each crash, which invalidates the events of earlier boots.
    pub boot: u64,
    /// The latest ring epoch that the node knows.
    pub epoch: usize,
    pub replica: Option<Replica>,
    pub stone: ReplicaTombstone,
    pub disk: Disk,
    pub queue: VecDeque<Op>,
    pub is_syncing: bool,
    /// The deferred events, while the process is paused.
    pub paused: Option<Vec<Event>>,
}

/// A running replica.
pub(crate) struct Replica {
    pub id: ReplicaId,
    /// Distinguishes its writes from those of earlier replicas on this store.
    pub instance: u64,
    pub group: Group,
    pub state: State,
    /// Received snapshots that are not installed yet, by index.
    pub staged: BTreeMap<u64, State>,
    /// The time of its next tick.
    pub ticks_at: u64,
}

/// A pending write.
#[derive(Clone)]
pub(crate) enum Op {
    Open(u64, ReplicaId),
    Raft(u64, u64, Vec<Record>),
    Apply(u64, u64, Entry),
    Stage(u64, SnapshotMeta, State),
    Leave(u64, u64),
}

/// The data that survives a crash.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub replica: Option<OnDisk>,
    pub stone: BTreeSet<u64>,
}

/// A replica on disk.
#[derive(Clone)]
pub(crate) struct OnDisk {
    pub id: ReplicaId,
    pub instance: u64,
    pub vote: Vote,
    pub base: SnapshotMeta,
    pub entries: BTreeMap<u64, Bytes>,
    pub state: State,
    staged: BTreeMap<u64, State>,
}

/// The notification to a replica of a completed write.
pub(crate) enum Landed {
    Write(u64),
    Synced(u64),
    Staged(Box<(SnapshotMeta, State)>),
}

impl Store {
    pub(crate) fn new(site: StoreAddress, boot: u64) -> Store {
        Store {
            site,
            is_up: true,
            boot,
            epoch: 0,
            replica: None,
            stone: ReplicaTombstone::default(),
            disk: Disk::default(),
            queue: VecDeque::new(),
            is_syncing: false,
            paused: None,
        }
    }
}

impl Disk {
    /// Persists a write. Returns the replica instance to notify and the notification, if any.
    pub(crate) fn persist(&mut self, op: Op) -> Option<(u64, Landed)> {
        if let Op::Open(instance, id) = op {
            self.replica = Some(OnDisk::new(id, instance));
            return None;
        }
        let of = match &op {
            Op::Open(instance, _) | Op::Raft(instance, ..) | Op::Apply(instance, ..) => *instance,
            Op::Stage(instance, ..) | Op::Leave(instance, _) => *instance,
        };
        let replica = self
            .replica
            .as_mut()
            .filter(|replica| replica.instance == of)?;
        let landed = match op {
            Op::Open(..) => return None,
            Op::Raft(_, write, records) => {
                records.into_iter().for_each(|record| replica.take(record));
                Landed::Write(write)
            }
            Op::Apply(_, index, entry) => {
                replica.state.apply(index, &entry);
                Landed::Synced(index)
            }
            Op::Stage(_, base, state) => {
                replica.staged.insert(base.at.index, state.clone());
                Landed::Staged(Box::new((base, state)))
            }
            Op::Leave(_, number) => {
                self.stone.insert(number);
                self.replica = None;
                return None;
            }
        };
        Some((of, landed))
    }
}

impl OnDisk {
    fn new(id: ReplicaId, instance: u64) -> OnDisk {
        OnDisk {
            id,
            instance,
            vote: Vote::default(),
            base: SnapshotMeta::default(),
            entries: BTreeMap::new(),
            state: State::default(),
            staged: BTreeMap::new(),
        }
    }

    fn take(&mut self, record: Record) {
        match record {
            Record::Vote(vote) => self.vote = vote,
            Record::Base(base) => {
                self.state.applied = self.state.applied.max(1);
                self.base = base;
            }
            Record::Entry { index, bytes } => drop(self.entries.insert(index, bytes)),
            Record::Drop { first, last } => {
                let held = self.entries.range(first..=last).count() as u64;
                assert_eq!(held, last + 1 - first, "only existing entries are deleted");
                self.entries
                    .retain(|index, _| !(first..=last).contains(index));
            }
            Record::Install { index } => {
                self.state = self.staged.remove(&index).expect("the snapshot was staged");
                self.staged.retain(|other, _| *other > index);
            }
        }
    }

    /// Returns the term of the last entry.
    pub(crate) fn last_term(&self) -> u64 {
        let last = self.entries.last_key_value();
        let last = last.map(|(_, bytes)| Entry::decode(bytes).unwrap().term);
        last.unwrap_or(self.base.at.term)
    }

    /// Returns the persistent state from which to open the replica.
    pub(crate) fn saved(&self) -> PersistentState {
        let first = self.base.at.index + 1;
        let indexes = self.entries.keys().copied();
        assert!(
            indexes.eq(first..first + self.entries.len() as u64),
            "no hole in the log"
        );
        PersistentState {
            vote: self.vote,
            base: self.base.clone(),
            entries: self.entries.values().cloned().collect(),
            applied: self.state.applied,
        }
    }
}
