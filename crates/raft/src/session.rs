//! Client sessions, which make a retried command execute at most once.
//!
//! A coordinator numbers its commands across all groups, and retries each under the same number
//! until it gets a reply. A group caches the replies that the coordinator may still request. It
//! never executes a command below the coordinator's lowest open number, or from an earlier boot of
//! its node. These sessions are not evicted by age or count; those of Rust clients are (`clients`).
//!
//! Sessions are part of the replicated state, so every replica updates them from the same entries.
//! They are stored as key-value rows, written in the batch that applies the entry. They therefore
//! survive crashes and are included in snapshots.

mod clients;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::NodeName;

use crate::entry::CommandId;
use crate::log::detach;
use clients::ClientSessions;
pub use clients::{CLIENT_SESSION_TTL_MS, WriteId};

#[doc(hidden)]
pub use crate::compat::session_names::*;

/// A group's deduplication state, with one session per coordinator, and those of clients.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sessions {
    by_node: BTreeMap<NodeName, Session>,
    clients: Box<ClientSessions>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Session {
    boot: u64,
    lowest_open: u64,
    replies: BTreeMap<u64, Bytes>,
}

/// The result of checking a command for duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DedupResult {
    /// The command is new. Execute it, then call [`Sessions::note`].
    Open,
    /// The command was already executed, with this reply.
    Done(Bytes),
    /// The coordinator no longer waits for the command. It may have been executed before, and must
    /// not be executed now.
    Closed,
}

/// A change to a stored session row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The row's key, unique among session rows.
    pub key: Bytes,
    /// The new value, or `None` to delete the row.
    pub value: Option<Bytes>,
}

impl Sessions {
    /// Checks a command for duplicates, before it is applied from the log or evaluated by a leader.
    /// A client's write is always open here: the leader checks it with [`Sessions::look_client`].
    pub fn look(&self, id: &CommandId) -> DedupResult {
        let Some(session) = self.by_node.get(&id.node) else {
            return DedupResult::Open;
        };
        if id.boot > session.boot {
            return DedupResult::Open;
        }
        if id.boot < session.boot || id.number < session.lowest_open {
            return DedupResult::Closed;
        }
        let reply = session.replies.get(&id.number);
        reply.map_or(DedupResult::Open, |reply| DedupResult::Done(reply.clone()))
    }

    /// Returns whether a command is closed because its session has a later boot ID.
    #[doc(hidden)]
    pub fn has_later_boot(&self, id: &CommandId) -> bool {
        let session = self.by_node.get(&id.node);
        session.is_some_and(|session| session.boot > id.boot)
    }

    /// Records the reply of an executed command, and drops the replies that the coordinator no
    /// longer waits for. Returns the rows to write, in order, together with the command's own
    /// changes.
    ///
    /// A closed command is ignored. It can follow the entry that closed it in the log, because a
    /// leader checks commands only against the applied state. Recording it could restore an earlier
    /// boot's session, and commands of the later boot would then execute twice.
    pub fn note(&mut self, id: &CommandId, reply: Bytes) -> Vec<Change> {
        if let Some(write) = WriteId::from_logged(id) {
            return vec![self.note_client(&write, &reply)];
        }
        let is_new = !self.by_node.contains_key(&id.node);
        let session = self.by_node.entry(id.node.clone()).or_default();
        let mut changes = Vec::new();
        if (id.boot, id.number) < (session.boot, session.lowest_open) {
            return changes;
        }
        if is_new || id.boot > session.boot || id.lowest_open > session.lowest_open {
            let lowest = match id.boot > session.boot {
                true => u64::MAX,
                false => id.lowest_open,
            };
            changes = session.close(&id.node, lowest);
            (session.boot, session.lowest_open) = (id.boot, id.lowest_open);
            changes.push(session.row(&id.node));
        }
        session.replies.insert(id.number, detach(&reply));
        changes.push(Change {
            key: key(&id.node, Some(id.number)),
            value: Some(reply),
        });
        changes
    }

    /// Checks a client's write for duplicates, before a leader appends it.
    pub fn look_client(&self, id: &WriteId) -> DedupResult {
        self.clients.look(id)
    }

    /// Records the reply of a client's write, and returns the row to write.
    pub fn note_client(&mut self, id: &WriteId, reply: &[u8]) -> Change {
        self.clients.record(id, reply)
    }

    /// Evicts client sessions that exceed the limits or have expired at the log time `now_ms`, and
    /// returns the rows to write. Call it for each applied command.
    pub fn evict_clients(&mut self, now_ms: u64) -> Vec<Change> {
        self.clients.evict(now_ms)
    }

    /// Forgets client timestamps that are far ahead of `now_ms`, after the clocks were set back.
    /// Returns the rows to write.
    pub fn rewind_clients(&mut self, now_ms: u64) -> Vec<Change> {
        self.clients.rewind(now_ms)
    }

    /// Closes the sessions of a node up to and including `boot`, and returns the rows to write.
    ///
    /// This includes the node's auxiliary sessions for blocking commands ([`NodeName`]`~1` and so
    /// on). One short row remains per session, so that late commands are not executed.
    pub fn end_life(&mut self, node: &NodeName, boot: u64) -> Vec<Change> {
        let auxiliary_prefix = format!("{node}~");
        let names = self
            .by_node
            .keys()
            .filter(|name| name.as_str().starts_with(&auxiliary_prefix));
        let names: Vec<NodeName> = names.cloned().chain([node.clone()]).collect();
        let changes = names.iter().flat_map(|name| self.end_one(name, boot));
        changes.collect()
    }

    fn end_one(&mut self, node: &NodeName, boot: u64) -> Vec<Change> {
        let session = self.by_node.entry(node.clone()).or_default();
        if boot < session.boot {
            return Vec::new();
        }
        let mut changes = session.close(node, u64::MAX);
        (session.boot, session.lowest_open) = (boot, u64::MAX);
        changes.push(session.row(node));
        changes
    }

    /// Merges the sessions of a group whose keys move into this one, and returns the rows to write.
    /// For each coordinator, the later boot wins; within the same boot, the higher lowest open
    /// number does.
    pub fn take_in(&mut self, other: Sessions) -> Vec<Change> {
        let mut changes = self.clients.absorb(*other.clients);
        for (node, theirs) in other.by_node {
            let ours = self.by_node.entry(node.clone()).or_default();
            if theirs.boot < ours.boot {
                continue;
            }
            let lowest = match theirs.boot > ours.boot {
                true => u64::MAX,
                false => ours.lowest_open.max(theirs.lowest_open),
            };
            changes.extend(ours.close(&node, lowest));
            let lowest_open = match theirs.boot > ours.boot {
                true => theirs.lowest_open,
                false => lowest,
            };
            (ours.boot, ours.lowest_open) = (theirs.boot, lowest_open);
            changes.push(ours.row(&node));
            for (number, reply) in theirs.replies {
                if number >= lowest_open && !ours.replies.contains_key(&number) {
                    changes.push(Change {
                        key: key(&node, Some(number)),
                        value: Some(reply.clone()),
                    });
                    ours.replies.insert(number, reply);
                }
            }
        }
        changes
    }

    /// Loads a row from disk or from a snapshot. Returns `false` if it is corrupt.
    #[must_use]
    pub fn load(&mut self, key: &[u8], value: Bytes) -> bool {
        if let Some(is_intact) = self.clients.load(key, &value) {
            return is_intact;
        }
        let Some((node, number)) = read_key(key) else {
            return false;
        };
        let session = self.by_node.entry(node).or_default();
        if let Some(number) = number {
            session.replies.insert(number, detach(&value));
            return true;
        }
        let numbers = value.split_first_chunk().and_then(|(boot, rest)| {
            let lowest_open = rest.try_into().ok()?;
            Some((u64::from_be_bytes(*boot), u64::from_be_bytes(lowest_open)))
        });
        if let Some((boot, lowest_open)) = numbers {
            (session.boot, session.lowest_open) = (boot, lowest_open);
        }
        numbers.is_some()
    }

    /// Returns all rows.
    pub fn rows(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let coordinators = self.by_node.iter().flat_map(|(node, session)| {
            let replies = session.replies.iter();
            let replies = replies.map(|(number, reply)| (key(node, Some(*number)), reply.clone()));
            let row = (key(node, None), session.value());
            std::iter::once(row).chain(replies)
        });
        coordinators.chain(self.clients.rows())
    }
}

impl Session {
    /// Drops the replies below `lowest`, and returns the deletions of their rows.
    fn close(&mut self, node: &NodeName, lowest: u64) -> Vec<Change> {
        let open = self.replies.split_off(&lowest);
        let closed = std::mem::replace(&mut self.replies, open);
        let rows = closed.into_keys().map(|number| Change {
            key: key(node, Some(number)),
            value: None,
        });
        rows.collect()
    }

    fn row(&self, node: &NodeName) -> Change {
        Change {
            key: key(node, None),
            value: Some(self.value()),
        }
    }

    fn value(&self) -> Bytes {
        let numbers = [self.boot.to_be_bytes(), self.lowest_open.to_be_bytes()];
        Bytes::copy_from_slice(&numbers.concat())
    }
}

/// Encodes a row key: the node's name, followed by the command number for a reply row.
fn key(node: &NodeName, number: Option<u64>) -> Bytes {
    let name = node.as_str().as_bytes();
    let mut key = BytesMut::with_capacity(name.len() + 10);
    key.put_u16(u16::try_from(name.len()).expect("node names are short"));
    key.put_slice(name);
    if let Some(number) = number {
        key.put_u64(number);
    }
    key.freeze()
}

fn read_key(key: &[u8]) -> Option<(NodeName, Option<u64>)> {
    let (length, rest) = key.split_first_chunk()?;
    let (name, number) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    let name = NodeName::from(std::str::from_utf8(name).ok()?);
    if number.is_empty() {
        return Some((name, None));
    }
    let number = u64::from_be_bytes(number.try_into().ok()?);
    Some((name, Some(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(boot: u64, number: u64, lowest_open: u64) -> CommandId {
        CommandId {
            node: NodeName::from("a"),
            boot,
            number,
            lowest_open,
        }
    }

    fn reply(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn cached_reply_does_not_retain_its_log_entry() {
        let entry = Bytes::from(vec![7; 1 << 20]);
        let mut sessions = Sessions::default();
        drop(sessions.note(&id(1, 1, 1), entry.slice(..5)));
        assert!(entry.is_unique());
    }

    #[test]
    fn retried_command_executes_once() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.look(&id(1, 7, 7)), DedupResult::Open);
        sessions.note(&id(1, 7, 7), reply("seven"));
        assert_eq!(
            sessions.look(&id(1, 7, 7)),
            DedupResult::Done(reply("seven"))
        );
        sessions.note(&id(1, 9, 8), reply("nine"));
        assert_eq!(sessions.look(&id(1, 7, 7)), DedupResult::Closed);
        assert_eq!(sessions.look(&id(1, 8, 8)), DedupResult::Open);
        sessions.note(&id(2, 1, 1), reply("one"));
        assert_eq!(sessions.look(&id(1, 8, 8)), DedupResult::Closed);
        sessions.end_life(&NodeName::from("a"), 2);
        assert_eq!(sessions.look(&id(2, 2, 2)), DedupResult::Closed);
        assert_eq!(sessions.look(&id(3, 1, 1)), DedupResult::Open);
    }

    #[test]
    fn late_command_does_not_restore_an_earlier_boot() {
        let mut sessions = Sessions::default();
        sessions.note(&id(1, 3, 3), reply("three"));
        sessions.note(&id(2, 2, 1), reply("two"));
        assert_eq!(sessions.note(&id(1, 13, 10), reply("late")), []);
        assert_eq!(sessions.look(&id(2, 2, 1)), DedupResult::Done(reply("two")));
        assert_eq!(sessions.look(&id(1, 14, 10)), DedupResult::Closed);
    }

    #[test]
    fn merged_sessions_deduplicate_commands_of_both_groups() {
        let note = |ids: &[CommandId]| {
            let mut sessions = Sessions::default();
            ids.iter()
                .for_each(|id| drop(sessions.note(id, reply("done"))));
            sessions
        };
        for (ours, theirs) in [
            (
                vec![id(1, 1, 1), id(1, 3, 2)],
                vec![id(1, 2, 2), id(1, 4, 3)],
            ),
            (vec![id(2, 1, 1)], vec![id(1, 7, 7)]),
            (vec![id(1, 7, 7)], vec![id(2, 1, 1)]),
            (vec![], vec![id(1, 7, 7)]),
        ] {
            let mut all = note(&ours);
            let mut disk: BTreeMap<Bytes, Bytes> = all.rows().collect();
            for Change { key, value } in all.take_in(note(&theirs)) {
                match value {
                    Some(value) => disk.insert(key, value),
                    None => disk.remove(&key),
                };
            }
            assert!(disk.into_iter().eq(all.rows()));
            for id in ours.iter().chain(&theirs) {
                assert_ne!(all.look(id), DedupResult::Open, "{id:?}");
            }
        }
    }

    #[test]
    fn stored_rows_reproduce_the_sessions() {
        let mut sessions = Sessions::default();
        let mut disk = BTreeMap::new();
        for command in [
            id(1, 1, 1),
            id(1, 2, 1),
            id(1, 4, 2),
            id(3, 1, 1),
            id(3, 3, 3),
        ] {
            for Change { key, value } in sessions.note(&command, reply("done")) {
                match value {
                    Some(value) => disk.insert(key, value),
                    None => disk.remove(&key),
                };
            }
            assert!(
                disk.iter()
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .eq(sessions.rows())
            );
            let mut loaded = Sessions::default();
            assert!(
                disk.iter()
                    .all(|(key, value)| loaded.load(key, value.clone()))
            );
            assert_eq!(loaded, sessions);
        }
    }
}
