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

use super::doors::{Connections, Unheard, first_word};
use super::fleet::Fleet;
use super::told::Told;
use super::waiting::{NOW_AND_THEN, holds_within, rest};
use crate::processes::Reply;
use rkv_sim::check::linear;
use rkv_sim::commands::{Commands, Deed, Fate};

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
    pub told: &'a Told,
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
                0..5 => ("counter", counter, Deed::Increment),
                5 => ("counter", counter, Deed::Count),
                6 | 7 => ("list", turn, Deed::Push(number)),
                8 => ("list", turn, Deed::List),
                9 => ("register", turn, Deed::Set(number)),
                _ => ("register", turn, Deed::Get),
            };
            self.execute(&mut connections, at, &format!("{kind}-{which}"), deed);
            rest(self.pause, stop);
        }
    }

    fn execute(&self, connections: &mut Connections, at: usize, key: &str, deed: Deed) -> bool {
        let number = self.history.lock().note(key, deed);
        let line = deed.line(key);
        let words: Vec<&str> = line.split(' ').collect();
        let reply = connections.call(self.fleet, at, &words);
        let mut history = self.history.lock();
        history.now_ms = self.told.now_ms();
        let (fate, why) = match &reply {
            Err(Unheard::NeverLeft) => (Fate::Nothing, "no connection".to_owned()),
            Err(Unheard::Lost) => (Fate::Unknown, "connection lost".to_owned()),
            Ok(Reply::Error(text)) => match first_word(text).as_str() {
                // A joining node returns LOADING.
                word @ ("CLUSTERDOWN" | "TRYAGAIN" | "LOADING" | "OOM") => {
                    (Fate::Nothing, word.to_owned())
                }
                "UNKNOWN" => (Fate::Unknown, "UNKNOWN".to_owned()),
                _ => {
                    history.end_oddly(number, text);
                    return false;
                }
            },
            Ok(reply) => {
                match numbers(reply) {
                    Some(numbers) => history.end(number, Fate::Done(numbers)),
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
                    Some("counter") => Deed::Count,
                    Some("list") => Deed::List,
                    _ => Deed::Get,
                };
                let answers = || self.execute(&mut connections, at, key, deed);
                let is_answered = holds_within(REPLY_TIMEOUT, NOW_AND_THEN, answers);
                ensure!(is_answered, "no reply for {key} at node {at}");
            }
        }
        Ok(())
    }
}

/// Reads all keys and checks the history. Returns the violation, or `None` if it is linearizable.
pub fn verify(fleet: &Fleet, told: &Told, history: &Mutex<Commands>) -> Result<Option<String>> {
    let reader = Caller {
        number: 0,
        fleet,
        told,
        history,
        pause: Duration::ZERO,
    };
    reader.read_all()?;
    let history = history.lock();
    let wrong = linear::all(&history).err();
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
