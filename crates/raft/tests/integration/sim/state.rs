//! The replicated state of the simulated group: a few append-only lists, and the sessions.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use rkv_raft::{Change, CommandId, Content, DedupResult, Entry, Proposal, Sessions};

/// The applied state of a replica.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    pub applied: u64,
    pub lists: BTreeMap<u8, Vec<u64>>,
    sessions: Sessions,
    /// The sessions in their stored form.
    rows: BTreeMap<Bytes, Bytes>,
    /// A hash of the sequence of applied indexes and replies.
    pub digest: u64,
}

/// Encodes a command that appends `number` to `list`.
pub(crate) fn command(list: u8, number: u64) -> Bytes {
    let mut body = vec![list];
    body.extend(number.to_be_bytes());
    body.into()
}

pub(crate) fn read_command(body: &[u8]) -> (u8, u64) {
    (body[0], u64::from_be_bytes(body[1..].try_into().unwrap()))
}

impl State {
    /// Applies an entry. For a command, returns the reply: the new length of its list.
    pub(crate) fn apply(&mut self, index: u64, entry: &Entry) -> Option<u64> {
        assert_eq!(index, self.applied + 1, "entries are applied in order");
        self.applied = index;
        let reply = match &entry.content {
            Content::Proposal(Proposal::Command { id: Some(id), body }) => self.run(id, body),
            Content::Proposal(Proposal::EndLife { node, boot }) => {
                let changes = self.sessions.end_life(node, *boot);
                self.store(changes);
                None
            }
            _ => None,
        };
        let mut hasher = DefaultHasher::new();
        (self.digest, index, reply).hash(&mut hasher);
        self.digest = hasher.finish();
        reply
    }

    fn run(&mut self, id: &CommandId, body: &Bytes) -> Option<u64> {
        let reply = match self.sessions.look(id) {
            DedupResult::Closed => return None,
            DedupResult::Done(reply) => {
                return Some(u64::from_be_bytes(reply[..].try_into().unwrap()));
            }
            DedupResult::Open => {
                let (list, number) = read_command(body);
                let list = self.lists.entry(list).or_default();
                list.push(number);
                list.len() as u64
            }
        };
        let bytes = Bytes::copy_from_slice(&reply.to_be_bytes());
        let changes = self.sessions.note(id, bytes);
        self.store(changes);
        Some(reply)
    }

    fn store(&mut self, changes: Vec<Change>) {
        for Change { key, value } in changes {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }

    /// Returns the state with its sessions reloaded from the stored rows.
    pub(crate) fn reopened(&self) -> State {
        let mut sessions = Sessions::default();
        for (key, value) in &self.rows {
            assert!(sessions.load(key, value.clone()));
        }
        State {
            sessions,
            ..self.clone()
        }
    }

    /// Returns the state without its sessions.
    pub(crate) fn without_sessions(&self) -> State {
        State {
            sessions: Sessions::default(),
            rows: BTreeMap::new(),
            ..self.clone()
        }
    }
}
