//! A replica's applied state: its location in the store, its applied index, its slots and its
//! sessions.
//!
//! All of it is stored, and updated in the batch that applies an entry. This module caches the
//! parts that every command needs.
//!
//! - `scan`: reads the state in a task.
//! - `frozen`: keeps an earlier state readable, for backups.

pub(crate) mod frozen;
pub(crate) mod scan;

use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::{Change, CommandId, Sessions, SnapshotMeta};
use rkv_storage::{Batch, Error, Op, Store};
use rkv_types::{ClockOffset, Format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::changes::retention::Tail;
use crate::changes::rows::RecentRows;
use crate::machine::Machines;
use crate::machine::running::{Found, Running, SingleState};
use crate::machine::stop::Stop;
use crate::request::client_writes::{ClientWrites, take_replies};
use crate::shard::Shard;
use crate::store::layout::{self, METADATA_KEY_BYTES, Note};
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;
use crate::store::read_guard::ReadGuard;
use crate::store::write_queue::{After, WriteQueue};
use crate::store::{corrupt, to_msgpack};

/// Number of records read at a time.
const PAGE: usize = 1_024;

/// The applied index and the keyspace-wide counters at that index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The index of the last applied entry.
    pub(crate) index: u64,
    /// The log's time at that entry.
    pub(crate) time_ms: u64,
    /// The number of keys.
    pub(crate) keys: i64,
    /// See [`rkv_types::Outcome::last_id`].
    pub(crate) last_id: u64,
    /// The end of the change log.
    #[serde(default, skip_serializing_if = "Tail::is_unused")]
    pub(crate) changes: Tail,
    /// `None` from a write by an older release until the next election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) anchor: Option<Anchor>,
}

/// The term and a hash of the configuration at the applied index. With these, a log can be compacted
/// past entries that it has [lost](crate::store::log_gaps).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Anchor(u64, u64);

impl Anchor {
    pub(crate) fn of(head: &SnapshotMeta) -> Anchor {
        Anchor(
            head.at.term,
            xxhash_rust::xxh3::xxh3_64(&to_msgpack(&head.members)),
        )
    }

    pub(crate) fn term(self) -> u64 {
        self.0
    }
}

/// The cause of a loss that is no sign of corruption.
pub(crate) const DROPPED_FOR_SPACE: &str = "the state was deleted to make space for a snapshot";

/// Whether a state can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Intact,
    /// It is lost, and the marker that says so is being written.
    Marking,
    /// It is lost, and durably marked.
    Lost,
}

/// The state of one replica.
pub(crate) struct State {
    /// The store, behind `guard`.
    pub(crate) store: Arc<dyn Store>,
    pub(crate) guard: Arc<ReadGuard>,
    pub(crate) condition: Condition,
    pub(crate) prefix_map: Arc<PrefixMap>,
    pub(crate) applied: Applied,
    pub(crate) shard: Shard,
    pub(crate) sessions: Sessions,
    /// Applied writes that may not have reached the store yet.
    pub(crate) fresh: Layer,
    /// The same for the change log.
    pub(crate) recent_changes: RecentRows,
    /// The state machines of this program.
    pub(crate) machines: Machines,
    /// The group's state machine; `None` if it serves Redis commands or has applied no command yet.
    pub(crate) running: Option<Running>,
    /// The reason why this program cannot use the stored state.
    pub(crate) lacks: Option<Stop>,
}

/// Reads a singleton metadata record.
fn read<T: DeserializeOwned>(
    store: &Arc<dyn Store>,
    prefix: u32,
    kind: Note,
) -> Result<Option<T>, Error> {
    let bytes = store.get(&layout::meta(prefix, kind, &[]))?;
    let read = bytes.map(|bytes| rkv_ring::msgpack::from_slice(&bytes));
    read.transpose().map_err(corrupt)
}

/// Reads the prefix map and the shard of the state whose metadata is under this prefix.
pub(crate) fn read_location(
    store: &Arc<dyn Store>,
    prefix: u32,
) -> Result<(PrefixMap, Shard), Error> {
    let shard: Shard = read(store, prefix, Note::Shard)?.unwrap_or_default();
    let prefix_map = read(store, prefix, Note::PrefixMap)?;
    let prefix_map = prefix_map.unwrap_or_else(|| PrefixMap::new(shard.slots(), prefix));
    Ok((prefix_map, shard))
}

impl State {
    /// Opens the state whose metadata is under this prefix. An unused prefix yields an empty state.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        prefix: u32,
        machines: Machines,
    ) -> Result<State, Error> {
        let applied = read(&store, prefix, Note::Applied)?.unwrap_or_default();
        let (prefix_map, shard) = read_location(&store, prefix)?;
        let mut sessions = Sessions::default();
        let (mut from, to) = layout::notes(prefix, Note::Session);
        loop {
            let page = store.page(&from, &to, PAGE, usize::MAX)?;
            let Some((last, _)) = page.last() else {
                break;
            };
            from = rkv_storage::key_encoding::after(last);
            for (key, value) in page {
                if !sessions.load(&key[METADATA_KEY_BYTES..], value) {
                    return Err(corrupt("invalid session record"));
                }
            }
        }
        let (running, lacks) = match Running::open(&*store, prefix, &machines)? {
            Found::Nothing => (None, None),
            Found::Running(running) => {
                let stop = running.check_keyed_states(&StoredTable::new(&*store, &prefix_map));
                // The check is only an early warning, and unreadable keys are found again later.
                (Some(running), stop.ok().flatten())
            }
            Found::Unsupported(stop) => (None, Some(stop)),
        };
        let marker = store.get(&layout::lost_state(prefix))?;
        let guard = ReadGuard::new(store);
        if let Some(cause) = &marker {
            guard.trip(&String::from_utf8_lossy(cause));
        }
        Ok(State {
            store: guard.clone(),
            guard,
            condition: marker.map_or(Condition::Intact, |_| Condition::Lost),
            prefix_map: Arc::new(prefix_map),
            applied,
            shard,
            sessions,
            fresh: Layer::default(),
            recent_changes: RecentRows::default(),
            machines,
            running,
            lacks,
        })
    }

    pub(crate) fn table(&self) -> StoredTable<'_> {
        StoredTable::new(&*self.store, &self.prefix_map)
    }

    /// Calls `read` with the table as it will be once the `unapplied` writes are applied.
    pub(crate) fn read_under<T>(
        &self,
        unapplied: &Layer,
        read: impl FnOnce(&Layered<'_>) -> T,
    ) -> T {
        let (layers, stored) = (&[unapplied, &self.fresh], self.table());
        read(&Layered { layers, stored })
    }

    /// Returns the Unix time of the last applied entry, which all replicas agree on.
    pub(crate) fn applied_unix_ms(&self) -> u64 {
        ClockOffset(self.shard.clock.offset_ms).to_unix(self.applied.time_ms)
    }

    /// Returns whether an import is in progress, or that cannot be ruled out because a read fails.
    pub(crate) fn may_be_importing(&self) -> bool {
        let (layers, stored) = (&[&self.fresh], self.table());
        !matches!(
            rkv_types::import_position(&Layered { layers, stored }),
            Ok(None)
        )
    }

    /// Returns whether the state is in memory, and stored only as of the last checkpoint.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.running.as_ref().is_some_and(|it| it.one.is_some())
    }

    /// Returns whether the state is in memory and a command has been applied to it.
    pub(crate) fn has_single_state(&self) -> bool {
        self.is_in_memory() && self.applied.keys > 0
    }

    /// Returns the state of a single-state machine.
    pub(crate) fn single_state(&self) -> Option<SingleState> {
        Some(self.running.as_ref()?.one.as_ref()?.state.clone())
    }

    /// Records the applied entry's `replies` for the coordinator's request `id`, which keeps
    /// `kept`, and for each of the clients' `writes`. Evicts old sessions.
    pub(crate) fn record_reply(
        &mut self,
        id: &CommandId,
        kept: Bytes,
        writes: &ClientWrites,
        replies: &Bytes,
        batch: &mut Batch,
    ) {
        let changes = self.sessions.note(id, kept);
        self.write_sessions(changes, batch);
        let (unix_ms, mut replies) = (self.applied_unix_ms(), replies.clone());
        let mut changes = Vec::with_capacity(writes.len());
        for (id, commands) in writes {
            changes.push(
                self.sessions
                    .note_client(id, &take_replies(&mut replies, *commands)),
            );
        }
        changes.extend(self.sessions.evict_clients(unix_ms));
        self.write_sessions(changes, batch);
    }

    /// Writes the sessions, the applied index and the format under a prefix.
    pub(crate) fn write_metadata(&self, prefix: u32, batch: &mut Batch) {
        if self.shard.format() > Format::V1 {
            batch.put(layout::meta(prefix, Note::Shard, &[]), self.shard.encode());
        }
        for (key, value) in self.sessions.rows() {
            batch.put(layout::meta(prefix, Note::Session, &key), value);
        }
        batch.put(
            layout::meta(prefix, Note::Applied, &[]),
            to_msgpack(&self.applied),
        );
    }

    /// Writes the applied index.
    pub(crate) fn write_applied(&self, batch: &mut Batch) {
        let key = layout::meta(self.prefix_map.notes, Note::Applied, &[]);
        batch.put(key, to_msgpack(&self.applied));
    }

    /// Writes the shard and the prefix map.
    pub(crate) fn write_location(&self, batch: &mut Batch) {
        let key = |kind| layout::meta(self.prefix_map.notes, kind, &[]);
        batch.put(key(Note::Shard), self.shard.encode());
        batch.put(key(Note::PrefixMap), self.prefix_map.encode());
    }

    /// Writes the changed session records.
    pub(crate) fn write_sessions(&self, changes: Vec<Change>, batch: &mut Batch) {
        for Change { key, value } in changes {
            let key = layout::meta(self.prefix_map.notes, Note::Session, &key);
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
    }

    /// Writes all metadata of a new state.
    pub(crate) fn write_all_metadata(&self, batch: &mut Batch) {
        self.write_metadata(self.prefix_map.notes, batch);
        self.write_location(batch);
        let machine = self.running.iter().filter(|it| it.one.is_none());
        let heads = machine.map(|it| it.head(self.prefix_map.notes, None));
        batch.ops.extend(heads);
    }

    /// Flushes the state by switching its keys to a new prefix.
    pub(crate) fn move_to(&mut self, prefix: u32, batch: &mut Batch) {
        self.prefix_map = Arc::new(self.prefix_map.emptied(prefix));
        self.fresh = Layer::default();
        batch.put(
            layout::meta(self.prefix_map.notes, Note::PrefixMap, &[]),
            self.prefix_map.encode(),
        );
    }

    /// Queues `ops`, after whose sync the state counts as durably lost.
    pub(crate) fn mark_lost(&mut self, ops: impl IntoIterator<Item = Op>, queue: &mut WriteQueue) {
        self.condition = Condition::Marking;
        queue.write(ops, false);
        queue.then(After::MarkedLost(self.prefix_map.notes));
        queue.sync();
    }

    /// Returns the corruption because of which the state is lost, if it is.
    pub(crate) fn corruption(&self) -> Option<&str> {
        let cause = self
            .guard
            .cause()
            .filter(|_| self.condition != Condition::Intact);
        cause.filter(|cause| *cause != DROPPED_FOR_SPACE)
    }

    /// Queues the deletion of the whole state, including the marker of its loss.
    pub(crate) fn release(&self, queue: &mut WriteQueue) {
        if self.condition != Condition::Intact {
            queue.write(
                [Op::Delete(layout::lost_state(self.prefix_map.notes))],
                false,
            );
        }
        queue.abandon(self.prefix_map.all());
    }
}
