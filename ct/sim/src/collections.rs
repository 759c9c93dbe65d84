//! Records what clients did with hashes of the eventual keyspace, and what they were told.

use std::collections::BTreeMap;

/// What is done to a key. Each value is written once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    /// HSET of this field.
    Set(u8),
    /// HDEL of this field.
    Remove(u8),
    /// DEL.
    Delete,
}

/// What came of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Nobody has said: it may take effect, or have taken it.
    Unknown,
    /// Nothing was written, nor will be.
    Nothing,
    /// It was acknowledged.
    Done {
        /// Whether a fallback's vote was among those counted: then quorums need not meet.
        fallback: bool,
    },
}

/// One change. Its place among all is the value that it wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Of what.
    pub key: String,
    /// What.
    pub deed: Deed,
    /// When it began.
    pub began_ms: u64,
    /// When it ended; `u64::MAX`: nobody was told.
    pub ended_ms: u64,
    /// What came of it.
    pub fate: Fate,
}

/// One look at all fields of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Look {
    /// Of what.
    pub key: String,
    /// When it began.
    pub began_ms: u64,
    /// When it ended, and by field which change had written what it saw; none while it is under way or when it failed.
    pub saw: Option<(u64, BTreeMap<u8, u64>)>,
}

/// All that clients did with hashes.
#[derive(Debug, Default)]
pub struct Collections {
    /// In the order in which they began.
    pub changes: Vec<Change>,
    /// The same of looks.
    pub looks: Vec<Look>,
    /// Numbers of looks, in the order in which they ended: those that died with their node never do.
    pub ended: Vec<usize>,
}

impl Collections {
    /// A change begins: its number.
    pub fn begins(&mut self, key: &str, deed: Deed, now_ms: u64) -> usize {
        self.changes.push(Change {
            key: key.to_owned(),
            deed,
            began_ms: now_ms,
            ended_ms: u64::MAX,
            fate: Fate::Unknown,
        });
        self.changes.len() - 1
    }

    /// Returns whether a change is an HDEL whose field an unacknowledged delete may hide.
    ///
    /// Such an HDEL writes nothing if its read sees that delete. A later read may miss the delete
    /// and see the field again.
    pub fn may_skip_write(&self, number: usize) -> bool {
        let hdel = &self.changes[number];
        let hides = |(at, other): (usize, &Change)| {
            let deletes = other.deed == Deed::Delete || other.deed == hdel.deed;
            let is_open = other.fate == Fate::Unknown || other.ended_ms >= hdel.began_ms;
            at != number && other.key == hdel.key && deletes && is_open
        };
        matches!(hdel.deed, Deed::Remove(_)) && self.changes.iter().enumerate().any(hides)
    }

    /// It ended.
    pub fn ends(&mut self, number: usize, now_ms: u64, fate: Fate) {
        let change = &mut self.changes[number];
        change.ended_ms = now_ms;
        change.fate = fate;
    }

    /// Somebody begins to look: the number of that.
    pub fn looks_begin(&mut self, key: &str, now_ms: u64) -> usize {
        self.looks.push(Look {
            key: key.to_owned(),
            began_ms: now_ms,
            saw: None,
        });
        self.looks.len() - 1
    }

    /// This was seen; none: the look failed.
    pub fn looks_end(&mut self, number: usize, now_ms: u64, saw: Option<BTreeMap<u8, u64>>) {
        let look = &mut self.looks[number];
        look.saw = saw.map(|saw| (now_ms, saw));
        self.ended.push(number);
    }
}
