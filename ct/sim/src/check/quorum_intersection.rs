//! Invariant 5: quorums intersect. With R + W > N, a get that begins after an acknowledgement
//! returns that version or a newer one, unless a fallback voted in either, which only a sloppy
//! quorum allows. After convergence, every node reads the newest version of every key.

use std::collections::BTreeMap;

use rkv_quorum::clock::Timestamp;

use crate::history::{GetResult, History, Put};

/// Checks each get against the writes acknowledged before it began.
#[derive(Default)]
pub struct QuorumIntersection {
    checked: BTreeMap<usize, ()>,
    open: usize,
}

impl QuorumIntersection {
    /// Checks the gets that have completed since the last call.
    pub fn step(
        &mut self,
        history: &History,
        is_excused: impl Fn(&str, Timestamp, Option<Timestamp>) -> bool,
    ) -> Result<(), String> {
        let from = self.open;
        for (number, get) in history.gets.iter().enumerate().skip(from) {
            let Some((_, got)) = &get.end else {
                continue;
            };
            if self.checked.insert(number, ()).is_some() {
                continue;
            }
            if let GetResult::Version(read) = got {
                let floor = floor(history, &get.key, get.began_ms);
                let is_excused = floor.is_some_and(|floor| is_excused(&get.key, floor, *read));
                if *read < floor && !is_excused {
                    return Err(format!(
                        "a get of {} begun at {} ms read {read:?}, {floor:?} was acknowledged before",
                        get.key, get.began_ms
                    ));
                }
            }
        }
        while self.checked.remove(&self.open).is_some() {
            self.open += 1;
        }
        Ok(())
    }
}

/// Returns whether the final gets, from number `from` on, have all completed. Fails if one has
/// failed or returned a stale version.
pub fn read_back(
    history: &History,
    from: usize,
    newest: &BTreeMap<&str, Timestamp>,
    may_be_gone: impl Fn(&str, Timestamp) -> bool,
) -> Result<bool, String> {
    let mut all = true;
    for get in &history.gets[from..] {
        let expected = newest.get(get.key.as_str()).copied();
        match &get.end {
            None => all = false,
            Some((_, GetResult::Version(read))) if *read >= expected => {}
            Some((_, GetResult::Version(None)))
                if expected.is_some_and(|stamp| may_be_gone(&get.key, stamp)) => {}
            Some((_, got)) => {
                return Err(format!(
                    "after convergence, a get of {} returned {got:?}, but {expected:?} was acknowledged",
                    get.key
                ));
            }
        }
    }
    Ok(all)
}

/// Returns the newest version of `key` that owners alone acknowledged before `began_ms`.
fn floor(history: &History, key: &str, began_ms: u64) -> Option<Timestamp> {
    let of_key = history.puts.iter().filter(|put| put.key == key);
    of_key
        .filter_map(|put| match &put.end {
            Some((
                at,
                Put::Acknowledged {
                    stamp,
                    fallback: false,
                },
            )) if *at < began_ms => Some(*stamp),
            _ => None,
        })
        .max()
}
