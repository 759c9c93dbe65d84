//! Clients that write concurrent values to a keyspace that keeps siblings.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::collections::{CausalContext, Replaces, Sibling, Siblings};
use rkv_kv::{Done, Keyspace, KvError};
use rkv_quorum::outcome::PutOutcome;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::client::{AFTERWARDS_MS, TIMEOUT_MS};
use super::retries::{ClientWrite, Retry};
use super::{SimEvent, World};
use crate::collections::CollectionOutcome;

/// The name of the keyspace with the rule `siblings`.
const CARTS: &str = "carts";
/// Few keys, so that writes conflict.
const KEYS: u32 = 3;

/// Parses the values of a read as the numbers of their writes.
fn numbers(read: &Siblings) -> Vec<usize> {
    let number = |value: &Bytes| str::from_utf8(value).ok()?.parse().ok();
    let numbers = read.values.iter().map(number);
    numbers.map(|number| number.unwrap_or(usize::MAX)).collect()
}

impl World {
    /// Reads a key and overwrites the values that it returned, or writes blindly.
    pub(super) fn use_siblings(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let rest = if self.healed { 400 } else { 80 };
        let after = self.rng.random_range(1..rest);
        self.push(after, SimEvent::Sibling);
        let node = self.rng.random_range(0..self.nodes.len());
        let is_bootstrap_node = self.is_bootstrap_node(node);
        if !(is_bootstrap_node || self.is_joined(node)) || !self.is_reachable(node) {
            return;
        }
        if self.carts_of(node).is_none() {
            let request = AdminRequest::Keyspace(KeyspaceChange::Create {
                name: CARTS.to_owned(),
                settings: Settings::of(&[
                    ("rule", "siblings"),
                    ("quorum", self.options.quorum.as_str()),
                ]),
            });
            return self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
        }
        let key = self.rng.random_range(0..KEYS);
        let looks = self.rng.random_range(0..4) > 0;
        self.write_with_retry(node, ClientWrite::Sibling(key, looks));
    }

    /// Puts a value, which replaces those that a read returns if `looks` is set.
    pub(super) fn put_sibling(&mut self, node: usize, key: u32, looks: bool, retry: Retry) {
        let Some(keyspace) = self.carts_of(node) else {
            return;
        };
        let number = self.carts.lock().begins(key);
        self.log(|| format!("{} writes s{key}, put {number}", self.nodes[node].name));
        let (carts, trace) = (self.carts.clone(), self.options.trace);
        let name = format!("s{key}");
        let (obligation, writable) = (self.obligation(node, &name), self.writable.clone());
        let read_obligation = obligation.clone();
        let ends: Done<Result<PutOutcome, KvError>> = Box::new(move |put| {
            match (&obligation, &put) {
                (Some(request), Ok(_)) => writable.lock().stored(request, key, number),
                (Some(request), Err(error)) => writable.lock().failed(request, "a put", error),
                (None, _) => {}
            }
            if trace {
                println!("        put {number} ends {put:?}");
            }
            retry.if_failed(&put);
            let fate = match put {
                Ok(_) => CollectionOutcome::Done { fallback: false },
                Err(error) if error.was_maybe_applied() => CollectionOutcome::Unknown,
                Err(_) => CollectionOutcome::Nothing,
            };
            carts.lock().ends(number, fate);
        });
        let (carts, writable) = (self.carts.clone(), self.writable.clone());
        self.with(node, |engine| {
            let (again, space, name_of) = (engine.clone(), keyspace.clone(), name.clone());
            let write = move |seen: CausalContext| {
                let sibling = Sibling {
                    body: Some(Bytes::from(number.to_string())),
                    over: Replaces::These(seen),
                    ends: None,
                };
                let options = PutOptions {
                    timeout_ms: Some(TIMEOUT_MS),
                    ..PutOptions::default()
                };
                again
                    .siblings()
                    .put(&space, name_of.as_bytes(), sibling, &options, ends);
            };
            if !looks {
                return write(CausalContext::default());
            }
            let looked = Box::new(move |read: Result<Siblings, KvError>| {
                match (&read_obligation, &read) {
                    (Some(request), Ok(read)) => {
                        let (values, carts) = (numbers(read), carts.lock());
                        let is_covered = |it| values.contains(&it) || carts.is_replaced(it);
                        writable.lock().read(request, key, is_covered);
                    }
                    (Some(request), Err(error)) => writable.lock().failed(request, "a get", error),
                    (None, _) => {}
                }
                // If the read fails, write blindly.
                let Ok(read) = read else {
                    return write(CausalContext::default());
                };
                carts.lock().is_over(number, numbers(&read));
                write(read.seen);
            });
            let options = GetOptions::default();
            engine
                .siblings()
                .get(&keyspace, name.as_bytes(), &options, looked);
        });
    }

    /// Returns the keyspace of siblings, if the node knows it.
    fn carts_of(&self, node: usize) -> Option<Arc<Keyspace>> {
        let running = self.nodes[node].running.as_ref()?;
        running.engine.catalog().keyspace(Some(CARTS)).ok()
    }

    /// Starts the final read of every key at every node.
    pub(super) fn read_siblings_back(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(keyspace) = self.carts_of(node).filter(|_| !self.nodes[node].left) else {
                continue;
            };
            for key in 0..KEYS {
                self.carts.lock().reads += 1;
                let (carts, name) = (self.carts.clone(), self.nodes[node].name.to_string());
                let done = Box::new(move |read: Result<Siblings, KvError>| {
                    let mut carts = carts.lock();
                    carts.reads -= 1;
                    if let Ok(read) = read {
                        carts.read.push((key, name, numbers(&read)));
                    }
                });
                self.with(node, |engine| {
                    let options = GetOptions::default();
                    engine
                        .siblings()
                        .get(&keyspace, format!("s{key}").as_bytes(), &options, done);
                });
            }
        }
    }

    /// Returns whether the final reads of siblings have completed. Fails if a result is wrong.
    pub(super) fn check_siblings(&mut self) -> Result<bool, String> {
        let excused = self.observer.is_excused();
        let carts = self.carts.lock();
        let judged = carts.judge(excused);
        judged.map_err(|why| format!("20 siblings: {why}"))?;
        Ok(carts.reads == 0)
    }
}
