//! Merges a shard with its right neighbour by copying the neighbour's keys, so only small shards
//! are merged.
//!
//! The right group seals itself: it stops serving and sends its state on request. The left group's
//! log alone decides, with one entry that absorbs the state or one that declines, whichever comes
//! first. The right group unseals only when it learns that the merge was declined, and is deleted
//! when it learns that it was absorbed.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, ShardMessage};
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_raft::message::transfer_allowance_ms;
use rkv_raft::{GroupId, Sessions};
use rkv_ring::NodeName;
use rkv_types::store::key_layout::{replot, slot_of};
use rkv_types::{Entry, KeyPrefix, Table as _};
use serde::{Deserialize, Serialize};

use super::ShardChanges;
use crate::changes::retention::SealedLog;
use crate::evaluate::outcome::Outcome;
use crate::log_names::log_shard;
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::shard::Shard;
use crate::state::State;
use crate::store::layout::{self, CHANGES_SLOT, METADATA_KEY_BYTES, METADATA_SLOT, Note};
use crate::store::overlay::{Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;
use crate::store::to_msgpack;
use crate::task::TaskLength;

/// Maximum size of an absorbed state, which must fit into one log entry.
const MAX_BYTES: usize = 16 << 20;
/// Minimum interval between transfers of a sealed state, in addition to its time on a slow link.
const RESEND_MS: u64 = 300;

/// The state of a sealed group.
#[derive(Debug)]
pub(crate) struct SealedState {
    pub(crate) head: Head,
    pub(crate) entries: Bytes,
}

/// The metadata of that state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) shard: Shard,
    pub(crate) keys: i64,
    pub(crate) last_id: u64,
    /// The log's time in the sealed group.
    #[serde(default)]
    pub(crate) time_ms: u64,
    /// Its state machine and the highest command version so far.
    #[serde(default)]
    pub(crate) machine: Option<(String, u32)>,
    /// Its change log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<Box<SealedLog>>,
}

/// The output of the task that reads a sealed group's state.
pub(crate) struct SealedRead {
    to: NodeName,
    left: GroupId,
    plan_id: u32,
    location: Arc<PrefixMap>,
    body: Option<Bytes>,
}

impl SealedState {
    /// Encodes the state for the network.
    fn encode(&self) -> Bytes {
        let mut out = ItemsWriter::new();
        out.push(&to_msgpack(&self.head), &self.entries);
        out.finish()
    }

    /// Decodes the output of [`SealedState::encode`].
    pub(crate) fn decode(body: Bytes) -> Option<SealedState> {
        let (head, entries) = read_items(body).ok()?.pop()?;
        let head = rkv_ring::msgpack::from_slice(&head).ok()?;
        Some(SealedState { head, entries })
    }

    /// Returns the state's writes, sessions and change log; `None` if it is corrupt.
    pub(crate) fn contents(&self) -> Option<(Outcome, Sessions, Vec<Entry>)> {
        let (mut writes, mut sessions, mut rows) = (Vec::new(), Sessions::default(), Vec::new());
        for (key, value) in read_items(self.entries.clone()).ok()? {
            match slot_of(&key).0 {
                METADATA_SLOT if !sessions.load(key.get(METADATA_KEY_BYTES..)?, value.clone()) => {
                    return None;
                }
                METADATA_SLOT => {}
                CHANGES_SLOT => rows.push((key, value)),
                _ => writes.push((key, Some(value))),
            }
        }
        let outcome = Outcome {
            keys: self.head.keys,
            last_id: self.head.last_id,
            writes,
            ..Outcome::default()
        };
        Some((outcome, sessions, rows))
    }
}

impl ShardChanges {
    /// Reads this sealed group's state in a task, to send it to node `to` for its left neighbour.
    ///
    /// That is done only once the state is fully stored. Requests are ignored while an earlier copy
    /// may be in transit.
    pub(in crate::replica) fn read_sealed_state(
        &mut self,
        to: NodeName,
        (left, right, plan_id): (GroupId, GroupId, u32),
        state: &State,
        stored_index: u64,
        env: &mut ReplicaContext<'_>,
    ) {
        let is_stored = state.shard.sealed.is_some_and(|seal| {
            (seal.left, seal.wish) == (left.number, plan_id) && seal.index <= stored_index
        });
        let is_in_transit = |(sent, until)| sent == plan_id && env.now < until;
        if !is_stored || self.state_sent.is_some_and(is_in_transit) {
            return;
        }
        self.state_sent = Some((plan_id, u64::MAX));
        let head = Head {
            shard: state.shard.clone(),
            keys: state.applied.keys,
            last_id: state.applied.last_id,
            time_ms: state.applied.time_ms,
            changes: state.sealed_log(right).map(Box::new),
            machine: state
                .running
                .as_ref()
                .map(|it| (it.name.clone(), it.version)),
        };
        let (store, location) = (state.store.clone(), state.prefix_map.clone());
        let sessions = state.sessions.clone();
        env.spawn(TaskLength::Long, move |_| {
            let stored = StoredTable::new(&*store, &location);
            let entries = read_entries(right, stored, &head, &sessions);
            let body = entries.map(|entries| SealedState { head, entries }.encode());
            TaskOutput::SealedState(SealedRead {
                to,
                left,
                plan_id,
                location,
                body,
            })
        });
    }

    /// Sends the state that a task has read.
    pub(in crate::replica) fn send_sealed_state(
        &mut self,
        read: SealedRead,
        state: &State,
        raft: &RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        // A removal or a snapshot may have deleted keys during the read.
        let is_intact = !raft.has_ended() && Arc::ptr_eq(&state.prefix_map, &read.location);
        let body = read.body.filter(|_| is_intact);
        let transfer_ms = transfer_allowance_ms(body.as_ref().map_or(0, Bytes::len));
        self.state_sent = Some((read.plan_id, env.now + RESEND_MS + transfer_ms));
        if let Some(body) = body {
            let message = ShardMessage::Content {
                right: raft.group_id(),
                left: read.left,
                wish: read.plan_id,
            };
            env.out.send(read.to, GroupMessage::Shard(message), body);
        }
    }
}

/// Reads the keys and the change log, and adds the sessions. `None` if they cannot be read or are
/// too large.
fn read_entries(
    group: GroupId,
    stored: StoredTable<'_>,
    head: &Head,
    sessions: &Sessions,
) -> Option<Bytes> {
    let mut entries = ItemsWriter::new();
    let mut add = |(from, to): (Bytes, Bytes)| {
        for (key, value) in stored.store.page(&from, &to, usize::MAX, MAX_BYTES).ok()? {
            entries.push(&replot(&key, 0), &value);
        }
        if entries.bytes() > MAX_BYTES {
            log_shard!(
                warn, target: "rkv_groups::replica::merge",
                group,
                "cannot merge a shard: it is too large"
            );
            return None;
        }
        Some(())
    };
    let mut slot = head.shard.first;
    // A slot without keys has only deleted collections. A mirror must still see them being purged.
    let next_slot = |slot| match head.changes.is_some() || head.shard.mirror.is_mirror() {
        true => Layered {
            layers: &[],
            stored,
        }
        .next_used_slot(slot)
        .map(Some),
        false => stored.next_slot(KeyPrefix::default(), slot),
    };
    while let Some(next) = next_slot(slot).ok()?.filter(|next| *next < head.shard.end) {
        let ranges = layout::slot_ranges(next, stored.prefix_map.prefix_at(next)?);
        ranges.into_iter().try_for_each(&mut add)?;
        slot = next + 1;
    }
    for track in head.changes.iter().flat_map(|log| &log.tracks) {
        let key = |row| layout::change_row(stored.prefix_map.notes, track.group, row);
        add((key(track.start.row), key(track.tail.end.row)))?;
    }
    for (key, value) in sessions.rows() {
        entries.push(&layout::meta(0, Note::Session, &key), &value);
    }
    Some(entries.finish())
}
