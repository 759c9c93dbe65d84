//! The clients of a chaos run on database 1, which is strongly consistent.
//!
//! The clients share their keys. All their commands and replies form one history, which must be
//! linearizable. At the end, a read of every key through every node is added to the history.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::clients::{Connections, SendError, first_word};
use super::fleet::Fleet;
use super::stats::Stats;
use super::waiting::{SLOW_POLL, holds_within, rest};
use crate::processes::Reply;
use crate::transient::NOT_APPLIED;
use rkv_sim::check::linearizability;
use rkv_sim::commands::{CommandOp, CommandOutcome, Commands};

/// Number of counters; enough for several shards.
const COUNTERS: u64 = 1_000;
/// Commands after which a new list and register are used, because lists are read in full.
const COMMANDS_PER_KEY: usize = 300;
/// Time for a healed cluster to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of database 1.
pub struct Caller<'a> {
    /// Its number.
    pub number: usize,
    /// The nodes.
    pub fleet: &'a Fleet,
    /// The run's statistics.
    pub told: &'a Stats,
    /// The history that all clients share.
    pub history: &'a Mutex<Commands>,
    /// Pause between two commands.
    pub pause: Duration,
}

impl Caller<'_> {
    /// Sends commands until `stop` is set.
    pub fn work(&self, seed: u64, stop: &AtomicBool) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x57_0000 ^ self.number as u64);
        let mut connections = Connections::to("1");
        while !stop.load(Ordering::Relaxed) {
            let at = rng.next_u64() as usize;
            let asked = self.history.lock().all.len();
            let number = asked as u64 * 100 + self.number as u64;
            let turn = (asked / (4 * COMMANDS_PER_KEY)) as u64;
            let counter = rng.random_range(0..COUNTERS);
            let (kind, which, deed) = match rng.random_range(0..12) {
                0..5 => ("counter", counter, CommandOp::Increment),
                5 => ("counter", counter, CommandOp::Count),
                6 | 7 => ("list", turn, CommandOp::Push(number)),
                8 => ("list", turn, CommandOp::List),
                9 => ("register", turn, CommandOp::Set(number)),
                _ => ("register", turn, CommandOp::Get),
            };
            self.execute(&mut connections, at, &format!("{kind}-{which}"), deed);
            rest(self.pause, stop);
        }
    }

    fn execute(
        &self,
        connections: &mut Connections,
        at: usize,
        key: &str,
        deed: CommandOp,
    ) -> bool {
        let number = self.history.lock().note(key, deed);
        let line = deed.line(key);
        let words: Vec<&str> = line.split(' ').collect();
        let reply = connections.call(self.fleet, at, &words);
        let mut history = self.history.lock();
        history.now_ms = self.told.now_ms();
        let (fate, why) = match &reply {
            Err(SendError::NeverLeft) => (CommandOutcome::Nothing, "no connection".to_owned()),
            Err(SendError::Lost) => (CommandOutcome::Unknown, "connection lost".to_owned()),
            Ok(Reply::Error(text)) => match first_word(text).as_str() {
                word if NOT_APPLIED.contains(&word) || word == "OOM" => {
                    (CommandOutcome::Nothing, word.to_owned())
                }
                "UNKNOWN" => (CommandOutcome::Unknown, "UNKNOWN".to_owned()),
                _ => {
                    history.end_oddly(number, text);
                    return false;
                }
            },
            Ok(reply) => {
                match numbers(reply) {
                    Some(numbers) => history.end(number, CommandOutcome::Done(numbers)),
                    None => history.end_oddly(number, &format!("{reply:?}")),
                }
                self.told.count("strong: answered");
                return true;
            }
        };
        history.end(number, fate);
        drop(history);
        self.told.count(&format!("strong: {why}"));
        false
    }

    /// Reads every key through every node. Call this after healing.
    fn read_all(&self) -> Result<()> {
        let keys: BTreeSet<String> = {
            let history = self.history.lock();
            history.all.iter().map(|it| it.key.clone()).collect()
        };
        let mut connections = Connections::to("1");
        for at in 0..self.fleet.redis_ports().len() {
            for key in &keys {
                let deed = match key.split('-').next() {
                    Some("counter") => CommandOp::Count,
                    Some("list") => CommandOp::List,
                    _ => CommandOp::Get,
                };
                let answers = || self.execute(&mut connections, at, key, deed);
                let is_answered = holds_within(REPLY_TIMEOUT, SLOW_POLL, answers);
                ensure!(is_answered, "no reply for {key} at node {at}");
            }
        }
        Ok(())
    }
}

/// Reads all keys and checks the history. Returns the violation, or `None` if it is linearizable.
pub fn verify(fleet: &Fleet, told: &Stats, history: &Mutex<Commands>) -> Result<Option<String>> {
    let reader = Caller {
        number: 0,
        fleet,
        told,
        history,
        pause: Duration::ZERO,
    };
    reader.read_all()?;
    let history = history.lock();
    let wrong = linearizability::all(&history).err();
    if wrong.is_some() && std::env::var_os("RKV_CT_KEEP").is_some() {
        let told = history.all.iter().map(|command| format!("{command:?}\n"));
        let path = std::env::temp_dir().join("rkv-history.txt");
        std::fs::write(&path, told.collect::<String>())?;
        eprintln!("all commands on database 1 are in {}", path.display());
    }
    Ok(wrong)
}

/// Returns the numbers in a reply, whether integers or strings. `None` for any other content.
fn numbers(reply: &Reply) -> Option<Vec<u64>> {
    match reply {
        Reply::Simple(_) | Reply::Bulk(None) => Some(Vec::new()),
        Reply::Integer(number) => Some(vec![u64::try_from(*number).ok()?]),
        Reply::Bulk(Some(text)) => Some(vec![str::from_utf8(text).ok()?.parse().ok()?]),
        Reply::Array(all) => {
            let each: Option<Vec<Vec<u64>>> = all.iter().map(numbers).collect();
            Some(each?.concat())
        }
        Reply::Error(_) => None,
    }
}
