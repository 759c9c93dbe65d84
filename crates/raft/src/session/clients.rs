//! The sessions of Rust clients, which retry a write through any coordinator.
//!
//! A session has one write in flight, so a group keeps one row for it: its latest sequence number
//! and that write's reply. Clients disappear without notice, so rows are evicted by age, count and
//! size, oldest first.
//!
//! Eviction is safe whatever the clocks do. Every attempt of a write carries the same timestamp,
//! and the group remembers the highest timestamp that it has evicted. A write at or below that
//! watermark may have been executed, and is never executed again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::{Change, DedupResult};
use crate::entry::CommandId;

/// How long a group keeps a session after its latest write was issued, in milliseconds.
pub const CLIENT_SESSION_TTL_MS: u64 = 120_000;
/// Maximum number of client sessions in a group.
const MAX_SESSIONS: usize = 32_768;
/// Maximum size of all cached replies in a group.
const MAX_REPLIES_BYTES: usize = 8 << 20;
/// Maximum size of one cached reply. The write of a larger one is recorded without it.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// Maximum number of expired sessions that one write evicts.
const MAX_EXPIRED_PER_WRITE: usize = 8;

/// Starts the key of every row, and is the whole key of the watermark. In a coordinator's row, it
/// would be the length of a name that no node can have.
const KEY_PREFIX: [u8; 2] = [0xff, 0xff];
/// Starts the `node` of a [`CommandId`] that stands for a client's write.
const NAME_PREFIX: &str = "client ";

/// Identifies a client's write in all its attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WriteId {
    /// The session, chosen at random by the client.
    pub session: u128,
    /// The write's number in its session.
    pub sequence: u64,
    /// The Unix time of the first attempt, in milliseconds.
    pub issued_ms: u64,
}

impl WriteId {
    /// Appends the ID in 32 bytes.
    pub fn put(&self, out: &mut impl BufMut) {
        out.put_u128(self.session);
        out.put_u64(self.sequence);
        out.put_u64(self.issued_ms);
    }

    /// Reads the output of [`WriteId::put`]; `None` if it is truncated.
    pub fn take(bytes: &mut impl Buf) -> Option<WriteId> {
        Some(WriteId {
            session: bytes.try_get_u128().ok()?,
            sequence: bytes.try_get_u64().ok()?,
            issued_ms: bytes.try_get_u64().ok()?,
        })
    }

    /// Returns the ID under which the write is logged. The session appears as a coordinator that
    /// has one command in each boot.
    pub fn logged(&self) -> CommandId {
        CommandId {
            node: format!("{NAME_PREFIX}{:x}", self.session).into(),
            boot: self.sequence,
            number: self.issued_ms,
            lowest_open: self.issued_ms,
        }
    }

    /// The inverse of [`WriteId::logged`]; `None` for a coordinator's command.
    pub(super) fn from_logged(id: &CommandId) -> Option<WriteId> {
        let session = id.node.as_str().strip_prefix(NAME_PREFIX)?;
        Some(WriteId {
            session: u128::from_str_radix(session, 16).ok()?,
            sequence: id.boot,
            issued_ms: id.number,
        })
    }
}

/// The client sessions of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ClientSessions {
    by_id: BTreeMap<u128, ClientSession>,
    /// The `issued_ms` and the ID of each session.
    by_age: BTreeSet<(u64, u128)>,
    reply_bytes: usize,
    /// The highest `issued_ms` of any evicted session.
    evicted_through_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ClientSession {
    sequence: u64,
    /// The highest timestamp of its executed writes.
    issued_ms: u64,
    /// `None` if it is too large to cache.
    reply: Option<Bytes>,
}

impl ClientSession {
    fn reply_bytes(&self) -> usize {
        self.reply.as_ref().map_or(0, Bytes::len)
    }

    fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(17 + self.reply_bytes());
        out.put_u64(self.sequence);
        out.put_u64(self.issued_ms);
        out.put_u8(self.reply.is_some().into());
        out.put_slice(self.reply.as_deref().unwrap_or_default());
        out.freeze()
    }

    fn decode(mut value: &[u8]) -> Option<ClientSession> {
        Some(ClientSession {
            sequence: value.try_get_u64().ok()?,
            issued_ms: value.try_get_u64().ok()?,
            reply: (value.try_get_u8().ok()? != 0).then(|| Bytes::copy_from_slice(value)),
        })
    }
}

impl ClientSessions {
    pub(super) fn look(&self, id: &WriteId) -> DedupResult {
        match self.by_id.get(&id.session) {
            Some(session) if session.sequence == id.sequence => {
                let reply = session.reply.clone();
                reply.map_or(DedupResult::Closed, DedupResult::Done)
            }
            Some(session) if session.sequence > id.sequence => DedupResult::Closed,
            _ if id.issued_ms <= self.evicted_through_ms => DedupResult::Closed,
            _ => DedupResult::Open,
        }
    }

    pub(super) fn record(&mut self, id: &WriteId, reply: &[u8]) -> Change {
        let session = ClientSession {
            sequence: id.sequence,
            issued_ms: id.issued_ms,
            reply: (reply.len() <= MAX_REPLY_BYTES).then(|| Bytes::copy_from_slice(reply)),
        };
        self.merge(id.session, session)
    }

    /// Combines a session with the one of the same ID, and returns its row.
    fn merge(&mut self, id: u128, mut session: ClientSession) -> Change {
        if let Some(existing) = self.remove(id) {
            let issued_ms = existing.issued_ms.max(session.issued_ms);
            if existing.sequence >= session.sequence {
                session = existing;
            }
            session.issued_ms = issued_ms;
        }
        let value = Some(session.encode());
        self.reply_bytes += session.reply_bytes();
        self.by_age.insert((session.issued_ms, id));
        self.by_id.insert(id, session);
        let key = session_key(id);
        Change { key, value }
    }

    fn remove(&mut self, id: u128) -> Option<ClientSession> {
        let session = self.by_id.remove(&id)?;
        self.by_age.remove(&(session.issued_ms, id));
        self.reply_bytes -= session.reply_bytes();
        Some(session)
    }

    /// Evicts all sessions beyond the limits, and a few that have expired at `now_ms`.
    pub(super) fn evict(&mut self, now_ms: u64) -> Vec<Change> {
        let mut changes = Vec::new();
        while let Some(&(issued_ms, id)) = self.by_age.first() {
            let is_full = self.by_id.len() > MAX_SESSIONS || self.reply_bytes > MAX_REPLIES_BYTES;
            let has_expired = issued_ms.saturating_add(CLIENT_SESSION_TTL_MS) < now_ms;
            if !(is_full || has_expired && changes.len() < MAX_EXPIRED_PER_WRITE) {
                break;
            }
            self.remove(id);
            self.evicted_through_ms = self.evicted_through_ms.max(issued_ms);
            let key = session_key(id);
            changes.push(Change { key, value: None });
        }
        if !changes.is_empty() {
            changes.extend(self.watermark_row());
        }
        changes
    }

    /// Forgets the timestamps that would close every new write until the clocks caught up. Their
    /// writes are rejected as too far ahead for longer than a client retries them.
    pub(super) fn rewind(&mut self, now_ms: u64) -> Vec<Change> {
        let limit_ms = now_ms.saturating_add(2 * CLIENT_SESSION_TTL_MS);
        let mut changes = Vec::new();
        while let Some(&(_, id)) = self.by_age.last().filter(|(ms, _)| *ms > limit_ms) {
            self.remove(id);
            let key = session_key(id);
            changes.push(Change { key, value: None });
        }
        if self.evicted_through_ms > limit_ms {
            self.evicted_through_ms = now_ms.saturating_sub(CLIENT_SESSION_TTL_MS).max(1);
            changes.extend(self.watermark_row());
        }
        changes
    }

    pub(super) fn absorb(&mut self, other: ClientSessions) -> Vec<Change> {
        self.evicted_through_ms = self.evicted_through_ms.max(other.evicted_through_ms);
        let mut changes = Vec::from_iter(self.watermark_row());
        for (id, session) in other.by_id {
            changes.push(self.merge(id, session));
        }
        changes.extend(self.evict(0));
        changes
    }

    /// Loads a row. Returns whether it is intact; `None` if it belongs to a coordinator.
    pub(super) fn load(&mut self, key: &[u8], value: &[u8]) -> Option<bool> {
        let id = key.strip_prefix(&KEY_PREFIX)?;
        if id.is_empty() {
            let watermark = value.try_into().map(u64::from_be_bytes);
            return Some(watermark.map(|ms| self.evicted_through_ms = ms).is_ok());
        }
        let id = id.try_into().ok().map(u128::from_be_bytes);
        let row = id.zip(ClientSession::decode(value));
        Some(row.map(|(id, session)| self.merge(id, session)).is_some())
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let watermark = self.watermark_row();
        let watermark = watermark.and_then(|row| Some((row.key, row.value?)));
        let sessions = self.by_id.iter();
        let sessions = sessions.map(|(id, session)| (session_key(*id), session.encode()));
        watermark.into_iter().chain(sessions)
    }

    /// `None` until a session is evicted, so that a group without clients has no row that older
    /// releases cannot load.
    fn watermark_row(&self) -> Option<Change> {
        let ms = self.evicted_through_ms;
        (ms > 0).then(|| Change {
            key: Bytes::from_static(&KEY_PREFIX),
            value: Some(Bytes::copy_from_slice(&ms.to_be_bytes())),
        })
    }
}

fn session_key(id: u128) -> Bytes {
    [&KEY_PREFIX[..], &id.to_be_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sessions;

    fn id(session: u128, sequence: u64, issued_ms: u64) -> WriteId {
        WriteId {
            session,
            sequence,
            issued_ms,
        }
    }

    /// Sessions, and the rows that their changes have produced.
    #[derive(Default)]
    struct Stored(Sessions, BTreeMap<Bytes, Bytes>);

    impl Stored {
        fn execute(&mut self, id: WriteId, reply: impl Into<Bytes>) {
            let mut changes = self.0.note(&id.logged(), reply.into());
            changes.extend(self.0.evict_clients(id.issued_ms));
            self.write(changes);
        }

        fn write(&mut self, changes: Vec<Change>) {
            for Change { key, value } in changes {
                match value {
                    Some(value) => self.1.insert(key, value),
                    None => self.1.remove(&key),
                };
            }
        }

        /// Returns the sessions as a restart or a snapshot reproduces them.
        fn reloaded(&self) -> Sessions {
            assert_eq!(self.1, self.0.rows().collect());
            let mut loaded = Sessions::default();
            assert!(self.1.iter().all(|(k, v)| loaded.load(k, v.clone())));
            assert_eq!(loaded, self.0);
            loaded
        }
    }

    #[test]
    fn retry_gets_the_first_reply_until_the_next_write() {
        let mut stored = Stored::default();
        stored.execute(id(7, 2, 1_000), "two");
        // A write that the client has abandoned may be executed after its successor.
        stored.execute(id(7, 1, 900), "one");
        let sessions = stored.reloaded();
        let look = |sequence| sessions.look_client(&id(7, sequence, 1_000));
        assert_eq!(look(1), DedupResult::Closed);
        assert_eq!(look(2), DedupResult::Done("two".into()));
        assert_eq!(look(3), DedupResult::Open);
    }

    #[test]
    fn write_of_an_expired_session_is_never_executed_again() {
        let (old, later) = (id(1, 5, 1_000), 1_001 + CLIENT_SESSION_TTL_MS);
        let mut stored = Stored::default();
        stored.execute(old, "old");
        stored.execute(id(2, 1, later), "new");
        assert_eq!(stored.1.len(), 2, "one session and the watermark");
        assert_eq!(stored.reloaded().look_client(&old), DedupResult::Closed);
        assert_eq!(stored.0.look_client(&id(1, 6, later)), DedupResult::Open);

        let mut left = Stored::default();
        let changes = left.0.take_in(stored.0);
        left.write(changes);
        let merged = left.reloaded();
        assert_eq!(merged.look_client(&old), DedupResult::Closed);
        let done = DedupResult::Done("new".into());
        assert_eq!(merged.look_client(&id(2, 1, later)), done);
    }

    #[test]
    fn sessions_are_bounded_in_number_and_size() {
        let small = (MAX_SESSIONS + 10, 1);
        for (count, bytes) in [small, (20, MAX_REPLY_BYTES), (3, MAX_REPLY_BYTES + 1)] {
            let mut stored = Stored::default();
            let ids = (1..=count as u64).map(|number| id(number.into(), 1, number));
            ids.clone()
                .for_each(|id| stored.execute(id, vec![0; bytes]));
            let clients = &stored.0.clients;
            assert!(clients.by_id.len() <= MAX_SESSIONS);
            assert!(clients.reply_bytes <= MAX_REPLIES_BYTES);
            assert!(ids.clone().all(|id| clients.look(&id) != DedupResult::Open));
        }
    }

    #[test]
    fn sessions_accept_new_writes_after_the_clocks_were_set_back() {
        const NOW_MS: u64 = 1_000_000_000;
        const WRONG_MS: u64 = NOW_MS + 86_400_000;
        let mut sessions = ClientSessions::default();
        sessions.record(&id(1, 1, WRONG_MS), b"evicted");
        sessions.evict(WRONG_MS + 2 * CLIENT_SESSION_TTL_MS);
        sessions.record(&id(2, 1, WRONG_MS + 2 * CLIENT_SESSION_TTL_MS), b"kept");
        assert_eq!(sessions.look(&id(3, 1, NOW_MS)), DedupResult::Closed);
        assert_eq!(sessions.rewind(WRONG_MS + CLIENT_SESSION_TTL_MS).len(), 0);
        assert_eq!(sessions.rewind(NOW_MS).len(), 2);
        assert_eq!(sessions.look(&id(3, 1, NOW_MS)), DedupResult::Open);
    }
}
