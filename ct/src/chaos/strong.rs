//! The clients of a chaos run on database 1, which is strongly consistent.
//!
//! They share their keys. What each asked and was answered is one history, which has to be linearizable
//! (`check/linear.rs`); in the end each key is read at each node, and belongs to it.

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

/// Counters, so many that there are several shards.
const COUNTERS: u64 = 1_000;
/// Commands after which other lists and registers are used: a list is read whole.
const COMMANDS_A_KEY: usize = 300;
/// How long a healed cluster may take to answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// One of them.
pub struct Caller<'a> {
    /// Its number.
    pub number: usize,
    /// The nodes.
    pub fleet: &'a Fleet,
    /// What occurs.
    pub told: &'a Told,
    /// What all of them asked.
    pub history: &'a Mutex<Commands>,
    /// Its rest between two commands.
    pub pause: Duration,
}

impl Caller<'_> {
    /// Asks until `stop`.
    pub fn work(&self, seed: u64, stop: &AtomicBool) {
        let mut dice = ChaCha8Rng::seed_from_u64(seed ^ 0x57_0000 ^ self.number as u64);
        let mut connections = Connections::to("1");
        while !stop.load(Ordering::Relaxed) {
            let at = dice.next_u64() as usize;
            let asked = self.history.lock().all.len();
            let number = asked as u64 * 100 + self.number as u64;
            let turn = (asked / (4 * COMMANDS_A_KEY)) as u64;
            let counter = dice.random_range(0..COUNTERS);
            let (kind, which, deed) = match dice.random_range(0..12) {
                0..5 => ("counter", counter, Deed::Increment),
                5 => ("counter", counter, Deed::Count),
                6 | 7 => ("list", turn, Deed::Push(number)),
                8 => ("list", turn, Deed::List),
                9 => ("register", turn, Deed::Set(number)),
                _ => ("register", turn, Deed::Get),
            };
            self.ask(&mut connections, at, &format!("{kind}-{which}"), deed);
            rest(self.pause, stop);
        }
    }

    fn ask(&self, connections: &mut Connections, at: usize, key: &str, deed: Deed) -> bool {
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
                // The latter of a node that is joining.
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

    /// Reads each key at each node, when all is healed.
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
                let answers = || self.ask(&mut connections, at, key, deed);
                let is_answered = holds_within(ANSWERS_WITHIN, NOW_AND_THEN, answers);
                ensure!(is_answered, "nobody answers for {key} at node {at}");
            }
        }
        Ok(())
    }
}

/// Reads everything back, and says what is wrong with the history.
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

/// The numbers in a reply, be they integers or texts.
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
