//! Promise 16: a committed entry is never lost or changed, each command is in one of them, and replicas are equal where they
//! have applied equally much.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_groups::{Glance, Groups};
use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, Content, Entry, GroupId, Message, Position, Proposal, ReplicaId};
use rkv_ring::NodeName;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// One group, by all of its replicas.
#[derive(Default)]
struct Log {
    /// The digest and the term of each committed entry.
    entries: BTreeMap<u64, (u64, u64)>,
    /// Where each command stands, by its node, boot and number.
    commands: BTreeMap<(NodeName, u64, u64), u64>,
    /// The digest of the state behind each entry at which somebody was seen.
    states: BTreeMap<u64, u64>,
}

/// What is known of one replica.
#[derive(Default)]
struct Known {
    /// What it has as committed, up to here, was looked at.
    looked_upto: u64,
    /// The same of its state.
    shown: u64,
    /// It has answered for its log up to here.
    answered_for: Position,
}

/// All that was ever committed.
#[derive(Default)]
pub struct Committed {
    logs: BTreeMap<GroupId, Log>,
    known: BTreeMap<(GroupId, ReplicaId), Known>,
}

impl Committed {
    /// How many entries were committed.
    pub fn count(&self) -> usize {
        self.logs.values().map(|log| log.entries.len()).sum()
    }

    /// A replica after a step.
    pub fn seen(&mut self, groups: &Groups, glance: &Glance) -> Result<(), String> {
        let (group, id) = (glance.group, &glance.id);
        let log = self.logs.entry(group).or_default();
        let known = self.known.entry((group, id.clone())).or_default();
        let commit = glance.status.commit;
        for index in known.looked_upto + 1..=commit {
            // What it was given as a state is not in its log.
            if let Some(bytes) = groups.entry(group, index).map_err(|why| why.to_string())? {
                log.commits(id, index, &bytes)?;
            }
        }
        known.looked_upto = known.looked_upto.max(commit);
        if glance.shown != known.shown {
            known.shown = glance.shown;
            let (index, rows) = groups.content(group).map_err(|why| why.to_string())?;
            log.shows(id, index, &rows)?;
        }
        Ok(())
    }

    /// A replica was opened again.
    pub fn opened(&mut self, glance: &Glance) -> Result<(), String> {
        let known = self.known.get(&(glance.group, glance.id.clone()));
        let log = self.logs.get(&glance.group);
        let (Some(known), Some(log)) = (known, log) else {
            return Ok(());
        };
        let said = known.answered_for;
        let committed = log.entries.get(&said.index);
        if committed.is_some_and(|(_, term)| *term == said.term) && glance.status.last < said.index
        {
            let (id, last) = (&glance.id, glance.status.last);
            return Err(format!("{id} answered for {said:?}, and has up to {last}"));
        }
        Ok(())
    }

    /// A node says something about groups.
    pub fn sends(&mut self, message: &GroupMessage) {
        let GroupMessage::Letters(letters) = message else {
            return;
        };
        for letter in letters {
            if let Message::Appended { last, .. } = letter.message {
                let known = self.known.entry((letter.group, letter.from.clone()));
                let known = known.or_default();
                known.answered_for = known.answered_for.max(last);
            }
        }
    }

    /// An older state of a node's disk was put back.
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
                    "{by} has {entry:?} as committed entry {index}, which was another one of term {}",
                    before.1
                )),
            };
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
                "a command is carried out by entry {first} and by entry {index}"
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
            false => Err(format!("the state of {id} behind entry {index} differs")),
        }
    }
}
