//! Invariant 21: a complete scan returns every key that exists from its beginning to its end.
//!
//! Scans look for items, which are keys without a TTL. In a quorum keyspace an item counts once its
//! owners alone have acknowledged it, as for any read.

use std::collections::BTreeSet;

use rkv_quorum::clock::Timestamp;

use crate::commands::{Command, CommandOp, Commands, ITEM_PREFIX};
use crate::history::{History, Put};

/// A scan in progress.
#[derive(Debug, Clone)]
pub struct Scan {
    /// Its beginning: a moment of [`Commands`] or, in a quorum keyspace, a time in milliseconds.
    pub began: u64,
    /// The cursor of the next page.
    pub cursor: u64,
    /// The names of the keys returned so far.
    pub keys: BTreeSet<String>,
}

impl Scan {
    /// Returns a scan that has no page yet.
    pub fn new(began: u64) -> Scan {
        Scan {
            began,
            cursor: 0,
            keys: BTreeSet::new(),
        }
    }

    /// Adds a page. Returns whether it was the last one.
    pub fn add_page(&mut self, next: u64, keys: impl Iterator<Item = String>) -> bool {
        self.keys.extend(keys);
        self.cursor = next;
        next == 0
    }
}

/// Checks a scan of the Raft keyspace that has just completed.
pub fn strong(scan: &Scan, commands: &Commands) -> Result<(), String> {
    let is_earlier = |it: &&Command| it.reply().is_some() && it.ended < scan.began;
    let creates = commands
        .all
        .iter()
        .filter(|it| it.deed == CommandOp::Create);
    let missing = creates.filter(|it| !scan.keys.contains(&it.key));
    for create in missing.filter(is_earlier) {
        let may_follow = |it: &Command| it.deed == CommandOp::Delete && it.ended > create.began;
        if !commands.of(&create.key).any(may_follow) {
            return Err(format!("a scan of the Raft keyspace misses {create:?}"));
        }
    }
    Ok(())
}

/// Checks a scan of the default keyspace that has just completed. Items are never deleted there;
/// `may_be_lost` returns whether a flush or a lost disk may have removed a version.
pub fn quorum(
    scan: &Scan,
    history: &History,
    may_be_lost: impl Fn(&str, Timestamp) -> bool,
) -> Result<(), String> {
    let items = history.puts.iter();
    let items = items.filter(|put| put.key.starts_with(ITEM_PREFIX));
    for put in items.filter(|put| !scan.keys.contains(&put.key)) {
        if let Some((at_ms, Put::Acknowledged { stamp, fallback })) = put.end
            && at_ms < scan.began
            && !fallback
            && !may_be_lost(&put.key, stamp)
        {
            return Err(format!(
                "a scan begun at {} ms misses {}, which was acknowledged at {at_ms} ms",
                scan.began, put.key
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Clock;

    use super::*;
    use crate::commands::testing::{NEVER, assert_caught, history};

    fn scan(began: u64, keys: &[&str]) -> Scan {
        Scan {
            began,
            cursor: 0,
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
        }
    }

    #[test]
    fn strong_scan_that_misses_a_key_is_caught() {
        let (deleted, created) = (
            (CommandOp::Delete, 1, 2, &[0][..]),
            (CommandOp::Create, 3, 6, &[][..]),
        );
        let commands = history(&[deleted, created]);
        assert_eq!(strong(&scan(7, &["key"]), &commands), Ok(()));
        assert_eq!(strong(&scan(5, &[]), &commands), Ok(()));
        assert_caught(strong(&scan(7, &[]), &commands), "misses");
        let commands = history(&[(CommandOp::Delete, 1, NEVER, &[]), created]);
        assert_eq!(strong(&scan(7, &[]), &commands), Ok(()));
    }

    #[test]
    fn quorum_scan_that_misses_a_key_is_caught() {
        let written = |fallback| {
            let mut history = History::default();
            let number = history.put_begins("item1", 10, false, None).unwrap();
            let stamp = Clock::new(1, 500).now(10);
            history.put_ends(number, 20, Put::Acknowledged { stamp, fallback }, vec![]);
            history
        };
        let check = |scan, fallback, is_lost| quorum(&scan, &written(fallback), |_, _| is_lost);
        assert_eq!(check(scan(30, &["item1"]), false, false), Ok(()));
        assert_caught(check(scan(30, &[]), false, false), "misses item1");
        assert_eq!(check(scan(15, &[]), false, false), Ok(()));
        assert_eq!(check(scan(30, &[]), true, false), Ok(()));
        assert_eq!(check(scan(30, &[]), false, true), Ok(()));
    }
}
