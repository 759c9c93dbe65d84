//! Invariant 16: a committed entry is never lost or changed, no command is committed twice, and
//! replicas have equal states at equal applied indexes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_groups::{Groups, ReplicaStatus};
use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, Content, Entry, GroupId, Message, Position, Proposal, ReplicaId};
use rkv_ring::NodeName;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::change_log::{CommittedWrites, GroupWrites};

/// The committed log of one group, merged from all its replicas.
#[derive(Default)]
struct Log {
    /// The digest and the term of each committed entry.
    entries: BTreeMap<u64, (u64, u64)>,
    /// When the highest commit index of all replicas rose to each value.
    commit_ms: BTreeMap<u64, u64>,
    /// The entries that change data.
    writes: BTreeMap<u64, CommittedWrites>,
    /// The index of each command, by its node, boot ID and number.
    commands: BTreeMap<(NodeName, u64, u64), u64>,
    /// The digest of the state at each applied index at which a replica was observed.
    states: BTreeMap<u64, u64>,
}

/// The observed progress of one replica.
#[derive(Default)]
struct Known {
    /// The index up to which its committed entries have been checked.
    checked_index: u64,
    /// The applied index at which its state was last checked.
    shown: u64,
    /// The highest log position that it has acknowledged.
    acknowledged: Position,
}

/// Tracks all entries that were ever committed.
#[derive(Default)]
pub struct Committed {
    logs: BTreeMap<GroupId, Log>,
    known: BTreeMap<(GroupId, ReplicaId), Known>,
}

impl Committed {
    /// Returns the number of committed entries.
    pub fn count(&self) -> usize {
        self.logs.values().map(|log| log.entries.len()).sum()
    }

    /// Returns the writes of each group of a keyspace.
    pub(super) fn writes(&self, keyspace: u32) -> Vec<GroupWrites> {
        let logs = self
            .logs
            .iter()
            .filter(|(group, _)| group.number >> 32 == u64::from(keyspace));
        logs.map(|(_, log)| GroupWrites {
            entries: log.writes.values().cloned().collect(),
            unobserved: (2..*log.entries.keys().last().unwrap_or(&0))
                .filter(|index| !log.entries.contains_key(index))
                .count(),
        })
        .collect()
    }

    /// Records the time of a commit. If the leader's store is damaged, the entries are read only
    /// later, from another replica.
    pub fn record_commit_index(&mut self, glance: &ReplicaStatus, now_ms: u64) {
        let times = &mut self.logs.entry(glance.group).or_default().commit_ms;
        if times.range(glance.status.commit..).next().is_none() {
            times.insert(glance.status.commit, now_ms);
        }
    }

    /// Checks a replica's newly committed entries and its state after a step.
    pub fn seen(&mut self, groups: &Groups, glance: &ReplicaStatus) -> Result<(), String> {
        let (group, id) = (glance.group, &glance.id);
        let log = self.logs.entry(group).or_default();
        let known = self.known.entry((group, id.clone())).or_default();
        let commit = glance.status.commit;
        for index in known.checked_index + 1..=commit {
            // Entries that it received in a snapshot are not in its log.
            if let Some(bytes) = groups.entry(group, index).map_err(|why| why.to_string())? {
                log.commits(id, index, &bytes)?;
            }
        }
        known.checked_index = known.checked_index.max(commit);
        let has_advanced = std::mem::replace(&mut known.shown, glance.shown) != glance.shown;
        if has_advanced && !glance.has_lost_state {
            let (index, rows) = groups.content(group).map_err(|why| why.to_string())?;
            log.shows(id, index, &rows)?;
        }
        Ok(())
    }

    /// Fails if a reopened replica has lost a committed entry that it had acknowledged, and does not
    /// know of the loss.
    pub fn opened(&mut self, glance: &ReplicaStatus) -> Result<(), String> {
        let known = self.known.get(&(glance.group, glance.id.clone()));
        let log = self
            .logs
            .get(&glance.group)
            .filter(|_| !glance.has_lost_entries);
        let (Some(known), Some(log)) = (known, log) else {
            return Ok(());
        };
        let said = known.acknowledged;
        let committed = log.entries.get(&said.index);
        if committed.is_some_and(|(_, term)| *term == said.term) && glance.status.last < said.index
        {
            let (id, last) = (&glance.id, glance.status.last);
            return Err(format!(
                "{id} acknowledged {said:?}, but its log ends at {last}"
            ));
        }
        Ok(())
    }

    /// Records the acknowledgements in an outgoing message.
    pub fn sends(&mut self, message: &GroupMessage) {
        let GroupMessage::Letters(letters) = message else {
            return;
        };
        for letter in letters {
            if let Message::Appended { last, .. } = letter.message {
                let known = self.known.entry((letter.group, letter.from.clone()));
                let known = known.or_default();
                known.acknowledged = known.acknowledged.max(last);
            }
        }
    }

    /// Forgets the progress of a node's replicas after its disk was restored from a backup.
    pub fn put_back(&mut self, node: &NodeName) {
        self.known.retain(|(_, id), _| id.site.node != *node);
    }
}

impl Log {
    fn commits(&mut self, by: &ReplicaId, index: u64, bytes: &Bytes) -> Result<(), String> {
        let entry = Entry::decode(bytes).map_err(|why| format!("entry {index} of {by}: {why}"))?;
        let seen = (xxh3_64(bytes), entry.term);
        if let Some(before) = self.entries.insert(index, seen) {
            return match before == seen {
                true => Ok(()),
                false => Err(format!(
                    "{by} has {entry:?} as committed entry {index}, but it was another entry of term {}",
                    before.1
                )),
            };
        }
        if let Content::Proposal(Proposal::Command { body, .. }) = &entry.content
            && let Some((flushes, writes)) = rkv_groups::logged_writes(body.clone())
        {
            let (_, &seen_ms) = self
                .commit_ms
                .range(index..)
                .next()
                .expect("the commit index is recorded first");
            self.writes.insert(
                index,
                CommittedWrites {
                    seen_ms,
                    log_ms: entry.time_ms,
                    flushes,
                    writes,
                },
            );
        }
        let Content::Proposal(Proposal::Command { id: Some(id), .. }) = entry.content else {
            return Ok(());
        };
        let CommandId {
            node, boot, number, ..
        } = id;
        let first = self.commands.insert((node, boot, number), index);
        match first {
            None => Ok(()),
            Some(first) => Err(format!(
                "a command is committed twice, in entries {first} and {index}"
            )),
        }
    }

    fn shows(&mut self, id: &ReplicaId, index: u64, rows: &[(Bytes, Bytes)]) -> Result<(), String> {
        let mut digest = Xxh3::new();
        for (key, value) in rows {
            for part in [key, value] {
                digest.update(&(part.len() as u64).to_le_bytes());
                digest.update(part);
            }
        }
        let digest = digest.digest();
        match *self.states.entry(index).or_insert(digest) == digest {
            true => Ok(()),
            false => Err(format!("the state of {id} after entry {index} differs")),
        }
    }
}
