//! The clients of a chaos run on database 0.
//!
//! Each writer has its own keys: many that it writes once, and a few that it overwrites and deletes
//! repeatedly. A write is retried, through a random node, only if it was certainly not applied.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::clients::{Protocol, WriteOutcome};
use super::fleet::Fleet;
use super::ledger::{Content, Entry, value};
use super::stats;
use super::waiting::{rest, within};

/// How long a write that was not applied is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
/// Number of keys that a writer overwrites and deletes.
const LIVE_KEYS: usize = 40;
/// A key whose write has an unknown outcome is retired, and a new key replaces it.
type Ledger = Vec<Entry>;

/// A client of database 0.
pub struct Writer<'a> {
    /// Its number.
    pub number: usize,
    /// Its connection to the cluster.
    pub door: Protocol,
    /// The nodes.
    pub fleet: &'a Fleet,
    /// The run's statistics.
    pub told: &'a stats::Stats,
    /// Pause between two requests.
    pub pause: Duration,
}

struct Work<'a> {
    writer: Writer<'a>,
    rng: ChaCha8Rng,
    live: Ledger,
    done: Ledger,
    named: u64,
}

impl<'a> Writer<'a> {
    /// Writes until `stop` is set. Returns the records of all its keys.
    pub fn work(self, seed: u64, stop: &AtomicBool) -> Vec<Entry> {
        let mut work = Work {
            rng: ChaCha8Rng::seed_from_u64(seed ^ (self.number as u64 + 1) << 32),
            writer: self,
            live: Ledger::new(),
            done: Ledger::new(),
            named: 0,
        };
        while !stop.load(Ordering::Relaxed) {
            match work.rng.random_range(0..100) {
                0..40 => work.write_once(),
                40..70 => work.write_again(false),
                70..80 => work.write_again(true),
                _ => work.read(),
            }
            rest(work.writer.pause, stop);
        }
        work.done.append(&mut work.live);
        work.done
    }
}

impl Work<'_> {
    fn name(&mut self, kind: &str) -> String {
        self.named += 1;
        format!("{kind}-{}-{}", self.writer.number, self.named)
    }

    fn write_once(&mut self) {
        let mut entry = Entry::new(self.name("once"));
        self.write(&mut entry, false);
        self.done.push(entry);
    }

    fn write_again(&mut self, delete: bool) {
        if self.live.len() < LIVE_KEYS {
            let key = self.name("again");
            self.live.push(Entry::new(key));
        }
        let at = self.rng.random_range(0..self.live.len());
        let mut entry = self.live.swap_remove(at);
        self.write(&mut entry, delete);
        match entry.unknown {
            None => self.live.push(entry),
            Some(_) => self.done.push(entry),
        }
    }

    fn write(&mut self, entry: &mut Entry, delete: bool) {
        entry.number += 1;
        let value = (!delete).then(|| value(&entry.key, entry.number));
        let held = match delete {
            true => Content::Nothing,
            false => Content::Value(entry.number),
        };
        let told = self.writer.told;
        if within(RETRY_TIMEOUT, PAUSE, || {
            self.try_once(entry, value.as_deref(), held)
        })
        .is_none()
        {
            told.count("given up: not applied in time");
        }
    }

    /// Sends the write once. Returns `None` if it was certainly not applied.
    fn try_once(&mut self, entry: &mut Entry, value: Option<&str>, held: Content) -> Option<()> {
        let at = self.rng.random_range(0..usize::MAX);
        let Writer {
            door, fleet, told, ..
        } = &mut self.writer;
        match door.write(fleet, at, &entry.key, value) {
            WriteOutcome::Done => {
                let kind = match held {
                    Content::Nothing => "acknowledged deletes",
                    Content::Value(_) => "acknowledged writes",
                };
                told.acknowledged(kind);
                entry.acknowledged = held;
                Some(())
            }
            WriteOutcome::Unknown(why) => {
                told.count(&format!("unknown: {why}"));
                entry.unknown = Some(held);
                Some(())
            }
            WriteOutcome::NotApplied(why) => {
                told.count(&format!("rejected: {why}"));
                None
            }
        }
    }

    /// A read may miss a write whose quorum included a fallback, but must never return a value that
    /// was not written.
    fn read(&mut self) {
        let from = if self.live.is_empty() {
            &self.done
        } else {
            &self.live
        };
        if from.is_empty() {
            return;
        }
        let entry = &from[self.rng.random_range(0..from.len())];
        let at = self.rng.next_u64() as usize;
        let told = self.writer.told;
        match self.writer.door.read(self.writer.fleet, at, &entry.key) {
            Err(why) => told.count(&format!("failed reads: {why}")),
            Ok(read) => match entry.judge(read.as_deref()) {
                Ok(()) => told.count("reads"),
                Err(_) if read.as_ref().is_none_or(|read| entry.was_sent(read)) => {
                    told.count("stale reads");
                }
                Err(_) => {
                    told.count("reads of unwritten values");
                    told.say(&format!(
                        "{} returned a value that was never written",
                        entry.key
                    ));
                }
            },
        }
    }
}
