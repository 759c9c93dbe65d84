//! The clients' counters as a state machine, with a single state or one per counter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context as Waiting, Poll, Waker};

use bytes::Bytes;
use rkv_groups::machine::{Applied, Context, Role, SideEffect, State};
use rkv_groups::{Machine, Machines};
use rkv_ring::NodeName;

/// The state machine has the name of its keyspace.
pub(crate) const MACHINE: &str = "strong";

/// The command that deletes a key's state.
pub(crate) const DROP: &str = "drop";

/// The command whose effect differs on every replica.
pub(crate) const RANDOM: &str = "random";

/// The side effects of commands, each a counter and its value.
pub(crate) type Effects = Arc<Mutex<Vec<(String, i64)>>>;

struct Counters {
    is_one: bool,
    version: u32,
    effects: Effects,
}

#[derive(Default)]
struct CounterState {
    values: BTreeMap<String, i64>,
    /// The time of the last command.
    unix_ms: u64,
    /// The version of the last command.
    version: u32,
    /// Padding in bytes, so that a checkpoint of the single state takes several batches.
    filler: usize,
    effects: Effects,
}

/// Returns a registry with this state machine.
pub(crate) fn machines(is_one: bool, version: u32, effects: &Effects) -> Machines {
    let effects = effects.clone();
    let machine: Arc<dyn Machine> = Arc::new(Counters {
        is_one,
        version,
        effects,
    });
    let mut machines = Machines::default();
    machines.add(MACHINE, machine);
    machines
}

/// Runs a command's side effect.
pub(crate) fn run(mut later: SideEffect) {
    let done = later.as_mut().poll(&mut Waiting::from_waker(Waker::noop()));
    assert_eq!(done, Poll::Ready(()));
}

/// Checks that no side effect ran twice, despite retries and log replays.
pub(crate) fn happened_once(effects: &Effects) {
    let effects = effects.lock().unwrap();
    let different: BTreeSet<&(String, i64)> = effects.iter().collect();
    assert_eq!(different.len(), effects.len());
    assert!(effects.len() > 10, "{effects:?}");
}

impl Machine for Counters {
    fn version(&self) -> u32 {
        self.version
    }

    fn is_one(&self) -> bool {
        self.is_one
    }

    fn has_digests(&self) -> bool {
        true
    }

    fn state(&self, written: Option<&[u8]>) -> Result<Box<dyn State>, String> {
        let mut held = CounterState {
            effects: self.effects.clone(),
            filler: if self.is_one { 6_000 } else { 0 },
            ..CounterState::default()
        };
        if let Some(written) = written {
            let mut lines = str::from_utf8(written).unwrap().lines();
            held.unix_ms = lines.next().unwrap().parse().unwrap();
            let values = lines.map(|line| line.split_once(' ').unwrap());
            let values = values.filter(|(name, _)| !name.is_empty());
            let values = values.map(|(name, value)| (name.to_owned(), value.parse().unwrap()));
            held.values = values.collect();
        }
        Ok(Box::new(held))
    }
}

impl State for CounterState {
    fn check(&self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn apply(&mut self, cx: Context<'_>, command: &[u8]) -> Result<Applied, String> {
        assert!(cx.unix_ms >= self.unix_ms, "the log's time went back");
        self.unix_ms = cx.unix_ms;
        self.version = cx.version;
        let name = String::from_utf8(command.to_vec()).unwrap();
        if name == DROP {
            self.values.clear();
            return Ok(Applied::default());
        }
        let value = self.values.entry(name.clone()).or_default();
        *value += 1;
        if name == RANDOM {
            static CALLS: AtomicI64 = AtomicI64::new(0);
            *value = CALLS.fetch_add(1, Ordering::Relaxed);
        }
        let (effects, done) = (self.effects.clone(), (name, *value));
        let later: SideEffect = Box::pin(async move { effects.lock().unwrap().push(done) });
        Ok(Applied {
            reply: value.to_string().into(),
            later: vec![later],
            ..Applied::default()
        })
    }

    /// Folds the change into the state, so that replicas differ if they miss or repeat one.
    fn apply_members(&mut self, cx: Context<'_>, members: &[NodeName]) -> Vec<SideEffect> {
        let hash = self.values.entry("members".to_owned()).or_default();
        let names = members.iter().flat_map(|node| node.as_str().bytes());
        for part in names.map(i64::from).chain([cx.index as i64]) {
            *hash = (*hash * 31 + part) % 1_000_000_007;
        }
        let (effects, done) = (self.effects.clone(), ("members".to_owned(), *hash));
        vec![Box::pin(async move { effects.lock().unwrap().push(done) })]
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, String> {
        match query {
            b"all" => self.written(),
            b"version" => Ok(self.version.to_string().into()),
            name => {
                let value = self.values.get(str::from_utf8(name).unwrap());
                Ok(value.copied().unwrap_or(0).to_string().into())
            }
        }
    }

    fn is_gone(&self) -> bool {
        self.values.is_empty()
    }

    fn written(&self) -> Result<Bytes, String> {
        let lines = self
            .values
            .iter()
            .map(|(name, value)| format!("\n{name} {value}"));
        let lines: String = lines.collect();
        let filler = "x".repeat(self.filler);
        Ok(format!("{}{lines}\n {filler}", self.unix_ms).into())
    }

    fn digest(&self, schema: &mut rkv_groups::machine::digest::Schema) -> Result<u64, String> {
        rkv_groups::machine::digest::hash(&(&self.values, self.unix_ms), schema)
    }

    fn on_role(&self, _: &Role) {}

    fn on_members(&self, members: &[NodeName]) {
        assert!(!members.is_empty());
    }
}
