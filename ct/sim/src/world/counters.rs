//! Clients that increment CRDT counters in the keyspace `default` concurrently at all nodes.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::collections::IncrementResult;
use rkv_kv::{Keyspace, KvError, StringMode, Write};
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::client::{AFTERWARDS_MS, TIMEOUT_MS};
use super::retries::{ClientWrite, Retry};
use super::{SimEvent, World};
use crate::collections::CollectionOutcome;
use crate::history::needed_fallback;

/// Few counters, so that increments are concurrent.
const COUNTERS: u32 = 3;

impl World {
    /// Increments a counter, or occasionally deletes one.
    pub(super) fn use_counter(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let rest = if self.healed { 400 } else { 60 };
        let after = self.rng.random_range(1..rest);
        self.push(after, SimEvent::Counter);
        let node = self.rng.random_range(0..self.nodes.len());
        let is_bootstrap_node = self.is_bootstrap_node(node);
        if !(is_bootstrap_node || self.is_joined(node)) || !self.is_reachable(node) {
            return;
        }
        if self.counted(node).is_none() {
            let name = "default".to_owned();
            let quorum = self.options.quorum.as_str();
            let settings = Settings::of(&[("counters", "true"), ("quorum", quorum)]);
            let request = AdminRequest::Keyspace(KeyspaceChange::Set { name, settings });
            return self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
        }
        let running = self.nodes[node].running.as_ref();
        if running.is_some_and(|running| running.engine.counters().consolidations() > 0) {
            self.count("increment after a consolidation");
        }
        let key = self.rng.random_range(0..COUNTERS);
        // The first counter is never deleted, which gives the tightest bounds on its value.
        let is_deleted = key > 0 && self.rng.random_range(0..60) == 0;
        let more = (!is_deleted).then(|| self.rng.random_range(1..6));
        self.write_with_retry(node, ClientWrite::Counter(key, more));
    }

    /// Adds `more` to a counter, or deletes it for `None`.
    pub(super) fn change_counter(&mut self, node: usize, key: u32, more: Option<u8>, retry: Retry) {
        let Some(keyspace) = self.counted(node) else {
            return;
        };
        let number = self.counts.lock().begins(key, more, self.now());
        if let Some(split) = &self.split {
            self.counts.lock().in_split(number, split.began_ms);
        }
        self.log(|| {
            let name = &self.nodes[node].name;
            format!("{name} adds {more:?} to c{key}, operation {number}")
        });
        let (counts, clock, trace) = (self.counts.clone(), self.now_ms.clone(), self.options.trace);
        let ends = move |result: Result<bool, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} operation {number} ends {result:?}");
            }
            retry.if_failed(&result);
            let fate = match result {
                Ok(fallback) => CollectionOutcome::Done { fallback },
                Err(error) if error.was_maybe_applied() => CollectionOutcome::Unknown,
                Err(_) => CollectionOutcome::Nothing,
            };
            counts.lock().ends(number, at, fate);
        };
        let name = format!("c{key}");
        match more {
            Some(more) => {
                let (obligation, writable) = (self.obligation(node, &name), self.writable.clone());
                let lacked_owner = self.watch_owners(node, &name);
                let done = Box::new(move |added: Result<IncrementResult, KvError>| match added {
                    Ok(IncrementResult::Number(value)) => {
                        if let Some(request) = obligation.filter(|_| key == 0) {
                            writable.lock().incremented(&request, more.into(), value);
                        }
                        ends(Ok(lacked_owner()));
                    }
                    Ok(other) => panic!("unexpected result of an increment: {other:?}"),
                    Err(error) => {
                        if let Some(request) = obligation {
                            writable.lock().failed(&request, "an increment", &error);
                        }
                        ends(Err(error));
                    }
                });
                self.with(node, |engine| {
                    engine
                        .counters()
                        .add(&keyspace, name.as_bytes(), i64::from(more), done);
                });
            }
            None => {
                let options = PutOptions {
                    timeout_ms: Some(TIMEOUT_MS),
                    ..PutOptions::default()
                };
                let done = Box::new(move |put: Result<PutOutcome, KvError>| {
                    ends(put.map(|put| needed_fallback(&put.replicas)));
                });
                self.with(node, |engine| {
                    engine
                        .keys()
                        .put(&keyspace, name.as_bytes(), Write::Delete, &options, done);
                });
            }
        }
    }

    /// Returns a function that tells whether `node` may have done without a majority of the owners of
    /// `key` since this call. With a fallback, one owner that is catching up is enough.
    fn watch_owners(&self, node: usize, key: &str) -> impl Fn() -> bool + Send + use<> {
        let engine = self.nodes[node].running.as_ref().map(|it| &it.engine);
        let before = engine.map(|engine| engine.preflist(key.as_bytes()).1);
        let (engine, key) = (engine.map(Arc::downgrade), key.to_owned());
        let is_sloppy = self.options.is_sloppy();
        move || {
            let engine = engine.as_ref().and_then(Weak::upgrade);
            is_sloppy
                && engine.zip(before.as_ref()).is_none_or(|(engine, before)| {
                    let (_, now) = engine.preflist(key.as_bytes());
                    let may_be_down =
                        !Arc::ptr_eq(before, &now) || now.places.iter().any(|it| !it.up);
                    may_be_down && engine.view().ring().members.len() > now.places.len()
                })
        }
    }

    /// Returns the keyspace `default`, if the node knows that it has counters enabled.
    fn counted(&self, node: usize) -> Option<Arc<Keyspace>> {
        let running = self.nodes[node].running.as_ref()?;
        let keyspace = running.engine.catalog().keyspace(None).ok()?;
        (keyspace.strings == StringMode::Counted).then_some(keyspace)
    }

    /// Starts the final read of every counter at every node.
    pub(super) fn read_counters_back(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(keyspace) = self.counted(node).filter(|_| !self.nodes[node].left) else {
                continue;
            };
            for key in 0..COUNTERS {
                self.counts.lock().reads += 1;
                let (counts, name) = (self.counts.clone(), self.nodes[node].name.to_string());
                let done = Box::new(move |got: Result<GetOutcome, KvError>| {
                    let mut counts = counts.lock();
                    counts.reads -= 1;
                    let Ok(got) = got else { return };
                    let text = got.object.as_ref().map(|object| object.body().clone());
                    let text = text.filter(|text: &Bytes| !text.is_empty());
                    let number = text.map_or(0, |text| {
                        let text = str::from_utf8(&text).expect("counter is not UTF-8");
                        text.parse().expect("counter is not an integer")
                    });
                    counts.read.push((key, name, number));
                });
                self.with(node, |engine| {
                    let options = GetOptions::default();
                    engine
                        .keys()
                        .get(&keyspace, format!("c{key}").as_bytes(), &options, done);
                });
            }
        }
    }

    /// Returns whether the final reads of counters have completed. Fails if a value is wrong.
    pub(super) fn check_counters(&mut self) -> Result<bool, String> {
        let excused = self.observer.is_excused();
        let (counts, history) = (self.counts.lock(), self.history.lock());
        let judged = counts.judge(&history.flushes, excused);
        judged.map_err(|why| format!("19 counters: {why}"))?;
        Ok(counts.reads == 0)
    }
}
