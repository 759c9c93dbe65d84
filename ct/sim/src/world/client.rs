//! The simulated clients.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::{ExpiryChange, ExpiryCondition, ExpiryOutcome, Keyspace, KvError, Write};
use rkv_quorum::outcome::{FINISHED, GetOutcome, Replicas};
use rkv_quorum::policy::{Defaults, GetOptions, PutOptions};

use super::{SimEvent, World};
use crate::check::no_lost_writes::keyspace_of;
use crate::check::votes::has_flushed_hint;
use crate::history::{Expired, GetResult, Put, ReadObject};
use crate::node::WALL_START_MS;

pub(super) const TIMEOUT_MS: u64 = 1_000;
/// How long clients continue after the last fault, at a lower rate.
pub(super) const AFTERWARDS_MS: u64 = 3_000;
/// The range of expiry times. It begins `PASSED_MS` in the past, so some have already passed when
/// they are set.
const EXPIRY_RANGE_MS: u64 = 4_000;
const PASSED_MS: u64 = 100;
/// The time after its expiry at which `reads_rely_on_purging` assumes that a value is purged.
const ASSUMED_PURGED_MS: u64 = 30_000;
/// One in this many clients sends a pipeline, of up to `MAX_PIPELINE` requests.
const PIPELINE_ONE_IN: u32 = 8;
const MAX_PIPELINE: u64 = 8;

impl World {
    /// Sends a request to a random node, or a pipeline, which the node handles in one turn.
    pub(super) fn client(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let rest = match self.healed || self.options.outages {
            true => 400,
            false => 40,
        };
        let requests = match self.rng.random_range(0..PIPELINE_ONE_IN) {
            0 => self.rng.random_range(2..=MAX_PIPELINE),
            _ => 1,
        };
        let after = requests * self.rng.random_range(1..rest);
        self.push(after, SimEvent::Client);
        let node = self.rng.random_range(0..self.nodes.len());
        // A node has separate data until it joins; the shared keys belong to the first node's
        // cluster.
        let is_bootstrap_node = self.is_bootstrap_node(node);
        if !(is_bootstrap_node || self.is_joined(node)) {
            return;
        }
        self.pipeline = Some(Vec::new());
        (0..requests).for_each(|_| self.random_request(node));
        for task in self.pipeline.take().into_iter().flatten() {
            self.with(node, |_| task.0());
        }
    }

    /// Sends a get, a put or delete (one writer per key at a time), or an EXPIRE or PERSIST (at any
    /// time).
    fn random_request(&mut self, node: usize) {
        let flush_one_in = self.options.flush_one_in;
        if flush_one_in > 0 && self.rng.random_range(0..flush_one_in) == 0 {
            return self.flush(node);
        }
        let number = self.rng.random_range(0..self.options.keys);
        let mut key = format!("k{number}");
        if self.options.keyspaces {
            match self.rng.random_range(0..60) {
                0 => return self.change_keyspaces(node),
                1..20 => key = self.in_second(node, key),
                _ => {}
            }
        }
        if let Some(since_ms) = self.abandoned_since(number) {
            return self.use_abandoned_key(node, &key, since_ms);
        }
        match self.rng.random_range(0..20) {
            0..9 => self.get(node, &key),
            9 => self.put(node, &key, true, None),
            10 => {
                let at_ms = self.random_expiry_ms();
                self.put(node, &key, false, Some(at_ms));
            }
            11..17 => {
                // The effect of a wrong clock on expiry shows only if many keys have a TTL.
                let ends = self.options.lone_clock;
                let at_ms = ends.then(|| self.random_expiry_ms());
                self.put(node, &key, false, at_ms);
            }
            17 => self.expire(node, &key, None),
            _ => {
                let at_ms = self.random_expiry_ms();
                self.expire(node, &key, Some(at_ms));
            }
        }
    }

    /// Returns the time since which key `number` has been abandoned, if it is. Some keys are
    /// abandoned during a long absence, because only a tombstone that is not overwritten can be
    /// reaped.
    fn abandoned_since(&self, number: u32) -> Option<u64> {
        let (since_ms, until_ms) = self.absence?;
        let is_given_up = number < self.options.keys / 3;
        (is_given_up && self.now() < until_ms).then_some(since_ms)
    }

    /// Deletes an abandoned key once, and only reads it from then on.
    fn use_abandoned_key(&mut self, node: usize, key: &str, since_ms: u64) {
        let is_deleted = self.history.lock().is_deleted_since(key, since_ms);
        if is_deleted {
            self.get(node, key);
        } else {
            self.put(node, key, true, None);
        }
    }

    fn random_expiry_ms(&mut self) -> u64 {
        let now = WALL_START_MS + self.now();
        now - PASSED_MS + self.rng.random_range(0..EXPIRY_RANGE_MS)
    }

    /// Writes a key that no other node ever writes to a node that has not joined yet.
    pub(super) fn own_key(&mut self, node: usize, number: u32) {
        if !self.is_joined(node) {
            let key = format!("{}-{number}", self.nodes[node].name);
            self.put(node, &key, false, None);
        }
    }

    /// Reads every key of the default keyspace at `node`, if it has joined.
    pub(super) fn read_all_keys(&mut self, node: usize) {
        if self.is_joined(node) {
            (0..self.options.keys).for_each(|number| self.get(node, &format!("k{number}")));
        }
    }

    /// Starts the final read of every key at every node.
    pub(super) fn read_back(&mut self) {
        self.reading_back = Some(self.history.lock().gets.len());
        let keys: Vec<String> = {
            let history = self.history.lock();
            let newest = history.newest_acknowledged();
            newest.into_keys().map(str::to_owned).collect()
        };
        for node in 0..self.nodes.len() {
            for key in &keys {
                if self.knows_keyspace(node, key) {
                    self.get(node, key);
                }
            }
        }
    }

    /// Flushes the default keyspace.
    fn flush(&mut self, node: usize) {
        if !self.is_reachable(node) {
            return;
        }
        let number = self.history.lock().flush_begins(self.now());
        self.log(|| format!("{} flushes, flush {number}", self.nodes[node].name));
        let (history, clock) = (self.history.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let done = Box::new(move |result: Result<u64, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} flush {number} ends {result:?}");
            }
            if let Ok(floor) = result {
                history.lock().flush_ends(number, at, floor);
            }
        });
        let keyspace = Keyspace::default_with(Defaults::default());
        self.with(node, |engine| engine.flusher().flush(&keyspace, done));
    }

    pub(super) fn is_reachable(&self, node: usize) -> bool {
        self.nodes[node].running.is_some() && !self.paused.contains_key(&node)
    }

    fn get(&mut self, node: usize, key: &str) {
        if !self.is_reachable(node) {
            return;
        }
        let number = self.history.lock().get_begins(key, self.now());
        self.log(|| format!("{} gets {key}, get {number}", self.nodes[node].name));
        let obligation = self.zone_obligation(node, key, true);
        let linked = self.linked(node);
        self.observer
            .get_begins(&self.nodes, (node, &linked), number, &self.history.lock());
        let (history, clock) = (self.history.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let running = self.nodes[node].running.as_ref();
        let judge = running.map(|running| Arc::downgrade(&running.engine));
        let keyspace = keyspace_of(key);
        let floor = running.map(|running| running.engine.view().floors().of(keyspace));
        let has_flushed_hint = floor.is_some_and(|it| has_flushed_hint(&self.nodes, key, it));
        let relies_on_purging = self.options.reads_rely_on_purging;
        let done = Box::new(move |result: Result<_, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} get {number} ends {result:?}");
            }
            if let (Some(check), Err(error)) = (&obligation, &result) {
                check(error);
            }
            let judge = judge.as_ref().and_then(Weak::upgrade);
            let was_flushed = judge.as_ref().is_some_and(|judge| {
                let view = judge.view();
                view.floors().is_dropped(keyspace) || Some(view.floors().of(keyspace)) != floor
            });
            let wall_ms = judge.map_or(WALL_START_MS + at, |judge| judge.wall_ms());
            let mut saw = ReadObject::of(&result, wall_ms);
            let expiry_ms = saw.as_ref().and_then(|saw| saw.version.ends_ms());
            if relies_on_purging
                && expiry_ms.is_some_and(|ms| ms + ASSUMED_PURGED_MS < WALL_START_MS + at)
            {
                saw = ReadObject::of(&result, 0);
            }
            let got = match GetResult::of(result) {
                // The outcome omits a flushed tombstone with which a fallback voted.
                GetResult::TooFew(_) if was_flushed || has_flushed_hint => GetResult::VotesOmitted,
                got => got,
            };
            history.lock().get_ends(number, at, got, saw);
        });
        let options = GetOptions {
            timeout_ms: Some(TIMEOUT_MS),
            ..GetOptions::default()
        };
        let keyspace = self.keyspace_with(key);
        // Try the sole-owner path first, as a Redis connection does.
        self.with(node, |engine| {
            match engine.records().get_inline(&keyspace, key.as_bytes(), None) {
                Some(object) => done(Ok(GetOutcome {
                    reason: FINISHED,
                    object,
                    replicas: Replicas::new(),
                })),
                None => engine.keys().get(&keyspace, key.as_bytes(), &options, done),
            }
        });
    }

    /// Sends EXPIREAT, or PERSIST if `at_ms` is `None`.
    fn expire(&mut self, node: usize, key: &str, at_ms: Option<u64>) {
        if !self.is_reachable(node) {
            return;
        }
        let number = self.history.lock().expire_begins(key, self.now(), at_ms);
        self.log(|| {
            format!(
                "{} expires {key} at {at_ms:?}, expire {number}",
                self.nodes[node].name
            )
        });
        let (history, clock) = (self.history.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let done = Box::new(move |result: Result<ExpiryOutcome, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} expire {number} ends {result:?}");
            }
            let how = Expired::of(result);
            history.lock().expire_ends(number, at, how);
        });
        let when = if at_ms.is_none() {
            ExpiryCondition::Set
        } else {
            ExpiryCondition::Always
        };
        let ending = ExpiryChange { at_ms, when };
        let options = PutOptions {
            timeout_ms: Some(TIMEOUT_MS),
            ..PutOptions::default()
        };
        let keyspace = self.keyspace_with(key);
        self.with(node, |engine| {
            engine
                .expiry()
                .change(&keyspace, key.as_bytes(), ending, &options, done);
        });
    }

    /// Sends a put. A paused node reads it when it resumes, by which time the client may have given
    /// it up and written the key again.
    pub(super) fn put(&mut self, node: usize, key: &str, delete: bool, at_ms: Option<u64>) {
        if self.nodes[node].running.is_none() {
            return;
        }
        let now = self.now();
        let begins = self.history.lock().put_begins(key, now, delete, at_ms);
        let Some(number) = begins else {
            return;
        };
        self.log(|| format!("{} puts {number} to {key}", self.nodes[node].name));
        match self.paused.get_mut(&node) {
            Some(waiting) => {
                self.history.lock().puts[number as usize].given_up_ms = Some(now + TIMEOUT_MS);
                waiting.push(SimEvent::BufferedPut { node, number });
            }
            None => self.start_put(node, number),
        }
    }

    pub(super) fn read_buffered_put(&mut self, node: usize, number: u64) {
        let now = self.now();
        let mut history = self.history.lock();
        let put = &mut history.puts[number as usize];
        let is_late = put.given_up_ms.is_some_and(|given_up_ms| now > given_up_ms);
        put.read_late_ms = is_late.then_some(now);
        drop(history);
        if is_late {
            self.count("put read after its client gave it up");
        }
        if self.nodes[node].running.is_some() {
            self.start_put(node, number);
        }
    }

    fn start_put(&mut self, node: usize, number: u64) {
        let put = self.history.lock().puts[number as usize].clone();
        let (key, waited_ms) = (put.key.as_str(), self.now() - put.began_ms);
        let (history, clock) = (self.history.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let obligation = self
            .zone_obligation(node, key, false)
            .filter(|_| waited_ms == 0);
        let fault_overlap = self.fault_overlap(node, key);
        let done = Box::new(move |result: Result<_, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} put {number} ends {result:?}");
            }
            if let (Some(check), Err(error)) = (&obligation, &result) {
                check(error);
            }
            history
                .lock()
                .put_ends(number, at, Put::of(result), fault_overlap.faults());
        });
        let write = if put.delete {
            Write::Delete
        } else {
            let mut body = format!("v{number}-").into_bytes();
            body.resize(20, b'.');
            Write::Value {
                body: Bytes::from(body),
                at_ms: put.at_ms,
            }
        };
        let options = PutOptions {
            timeout_ms: Some(TIMEOUT_MS),
            ..PutOptions::default()
        };
        let keyspace = self.keyspace_with(key);
        self.with(node, |engine| {
            let issued_ms = engine.now_ms().saturating_sub(waited_ms);
            engine.keys().put_issued_at(
                issued_ms,
                &keyspace,
                key.as_bytes(),
                write,
                &options,
                done,
            );
        });
    }
}
