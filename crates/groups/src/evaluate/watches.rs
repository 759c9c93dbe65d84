//! Determines for EXEC whether watched keys have changed.
//!
//! The client's node keeps a token with the log index at which the keys were seen. The leader
//! records the last entry that changed each watched key (`watched_keys`). For a key that this table
//! lacks, because it is full or a lease has expired, the leader also hashes all changed keys into
//! 4,096 cells. A false positive there only makes the client retry.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::evaluate::watched_keys::{KeyHash, WatchedKeys};
use crate::request::invalidations::InvalidationLog;

const CELLS: usize = 4_096;

/// The log indexes at which keys last changed.
#[derive(Debug)]
pub(crate) struct Changed {
    /// Changes before this entry are unknown.
    since: u64,
    /// The last entry that deleted all keys.
    flushed: u64,
    cells: Vec<u64>,
    watched: WatchedKeys,
    /// The exact changes, while some node's clients cache keys.
    pub(crate) log: Option<InvalidationLog>,
}

impl Changed {
    /// Returns the tracker of a leader that starts after this entry.
    pub(crate) fn since(index: u64) -> Changed {
        Changed {
            since: index,
            flushed: 0,
            cells: vec![0; CELLS],
            watched: WatchedKeys::new(index),
            log: None,
        }
    }

    /// Records that an entry changes a key.
    pub(crate) fn record_write(&mut self, key: &[u8], index: u64) {
        let hash = xxh3_64(key);
        self.cells[cell(hash)] = index;
        self.watched.record(hash, index);
        self.record(index, Some(key));
    }

    /// Records that an entry deletes expired data of a key. A token has the expiry time, so this is
    /// no change for a client that watched the key after that time.
    pub(crate) fn record_expiry(&mut self, key: &[u8], index: u64) {
        self.record(index, Some(key));
    }

    /// Starts tracking the keys of a WATCH. Call this before its token is issued.
    pub(crate) fn watch<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        self.watched.watch(keys.map(|key| xxh3_64(key)));
    }

    /// See [`WatchedKeys::advance`].
    pub(crate) fn advance(&mut self, now_ms: u64, applied: u64) {
        self.watched.advance(now_ms, applied);
    }

    /// Records a flush, which does not change absent keys.
    pub(crate) fn flush(&mut self, index: u64) {
        self.flushed = index;
        self.record(index, None);
    }

    /// Records an entry that may change any key.
    pub(crate) fn empty(&mut self, index: u64) {
        self.since = index;
        self.record(index, None);
    }

    #[inline]
    fn record(&mut self, index: u64, key: Option<&[u8]>) {
        if let Some(log) = &mut self.log {
            log.record(index, key);
        }
    }

    fn is_above(&self, key: &[u8], index: u64) -> bool {
        let hash = xxh3_64(key);
        index < self.since
            || index < self.cells[cell(hash)] && !self.watched.is_unchanged(hash, index)
    }
}

fn cell(hash: KeyHash) -> usize {
    hash as usize % CELLS
}

/// The reply to WATCH.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Token {
    /// The group's number and generation, which identify the log.
    pub(crate) group: (u64, u32),
    /// The last entry whose writes the client can see.
    pub(crate) index: u64,
    /// The time in Unix milliseconds at which each key or its next field expires: 0 for no TTL,
    /// [`Token::ABSENT`] if the key does not exist.
    pub(crate) ends_ms: Vec<u64>,
}

impl Token {
    /// Older versions read this as an expiry time that never comes.
    pub(crate) const ABSENT: u64 = u64::MAX;

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(20 + 8 * self.ends_ms.len());
        out.put_u64(self.group.0);
        out.put_u32(self.group.1);
        out.put_u64(self.index);
        self.ends_ms.iter().for_each(|end| out.put_u64(*end));
        out.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Token> {
        let mut token = Token {
            group: (bytes.try_get_u64().ok()?, bytes.try_get_u32().ok()?),
            index: bytes.try_get_u64().ok()?,
            ends_ms: Vec::new(),
        };
        while !bytes.is_empty() {
            token.ends_ms.push(bytes.try_get_u64().ok()?);
        }
        Some(token)
    }
}

/// Returns whether any of the keys may have changed since the token was issued.
pub(crate) fn have_changed(
    changed: &Changed,
    group: (u64, u32),
    now_ms: u64,
    token: &[u8],
    keys: &[Bytes],
) -> bool {
    let Some(token) = Token::decode(token) else {
        return true;
    };
    let has_ended = |end: &u64| *end != 0 && *end <= now_ms;
    let any_existed = token.ends_ms.iter().any(|end| *end != Token::ABSENT);
    token.group != group
        || any_existed && token.index < changed.flushed
        || token.ends_ms.iter().any(has_ended)
        || keys.iter().any(|key| changed.is_above(key, token.index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_other_keys_do_not_affect_a_watched_key() {
        let (mut changed, keys) = (Changed::since(10), [Bytes::from_static(b"a")]);
        changed.watch(keys.iter());
        for number in 0..100_000 {
            changed.record_write(format!("other{number}").as_bytes(), 11);
        }
        assert!(!changed.is_above(b"a", 10));
        assert!(changed.is_above(b"unwatched", 10));
        changed.record_write(b"a", 12);
        assert!(changed.is_above(b"a", 10));
    }

    #[test]
    fn changes_since_the_token_are_detected() {
        let mut changed = Changed::since(10);
        let have = |changed: &Changed, token: &Token, key: &'static str| {
            let keys = [Bytes::from_static(key.as_bytes())];
            have_changed(changed, (7, 1), 5_000, &token.encode(), &keys)
        };
        let token = |index, ends_ms| Token {
            group: (7, 1),
            index,
            ends_ms: vec![ends_ms],
        };
        assert!(!have(&changed, &token(10, 0), "a"));
        assert!(
            have(&changed, &token(9, 0), "a"),
            "issued under an earlier leader"
        );
        changed.record_write(b"a", 12);
        assert!(have(&changed, &token(11, 0), "a"));
        assert!(!have(&changed, &token(12, 0), "a"));
        assert!(!have(&changed, &token(11, 0), "b"));
        assert!(have(&changed, &token(12, 5_000), "a"), "expired");
        assert!(!have(&changed, &token(12, 5_001), "a"));
        changed.flush(13);
        assert!(have(&changed, &token(12, 0), "b"));
        assert!(!have(&changed, &token(12, Token::ABSENT), "b"));
        assert!(have(&changed, &token(11, Token::ABSENT), "a"), "created");
        changed.empty(13);
        assert!(have(&changed, &token(12, 0), "b"));
        for group in [(7, 2), (8, 1)] {
            let other = Token {
                group,
                ..token(20, 0)
            };
            assert!(have(&changed, &other, "a"), "another log");
        }
        assert!(have_changed(&changed, (7, 1), 0, b"x", &[]), "damaged");
    }
}
