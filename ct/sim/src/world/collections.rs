//! Clients that use hashes of the keyspace `default`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::collections::{Change, Changed, ElementSelection, KeyRead};
use rkv_kv::{Done, KvError, Write};
use rkv_quorum::object::Collection;
use rkv_quorum::outcome::Replicas;
use rkv_quorum::policy::PutOptions;

use super::client::{AFTERWARDS_MS, TIMEOUT_MS};
use super::retries::{ClientWrite, Retry};
use super::{SimEvent, World};
use crate::collections::{CollectionOp, CollectionOutcome};
use crate::history::needed_fallback;

/// Few keys and fields, so that operations conflict.
const HASHES: u32 = 4;
const FIELDS: u8 = 4;

impl World {
    /// Sets or deletes a field, deletes a whole hash, or reads one.
    pub(super) fn use_collection(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let rest = if self.healed { 400 } else { 80 };
        let after = self.rng.random_range(1..rest);
        self.push(after, SimEvent::Collection);
        let node = self.rng.random_range(0..self.nodes.len());
        let is_bootstrap_node = self.is_bootstrap_node(node);
        if !(is_bootstrap_node || self.is_joined(node)) || !self.is_reachable(node) {
            return;
        }
        let key = format!("h{}", self.rng.random_range(0..HASHES));
        let field = self.rng.random_range(0..FIELDS);
        match self.rng.random_range(0..10) {
            0..5 => self.write_with_retry(node, ClientWrite::Hash(key, CollectionOp::Set(field))),
            5 => self.write_with_retry(node, ClientWrite::Hash(key, CollectionOp::Remove(field))),
            6 => self.write_with_retry(node, ClientWrite::Hash(key, CollectionOp::Delete)),
            _ => self.read_collection(node, &key),
        }
    }

    pub(super) fn change_collection(
        &mut self,
        node: usize,
        key: &str,
        deed: CollectionOp,
        retry: Retry,
    ) {
        let number = self.collections.lock().begins(key, deed, self.now());
        self.log(|| {
            format!(
                "{} {deed:?} of {key}, change {number}",
                self.nodes[node].name
            )
        });
        let (all, clock) = (self.collections.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let ends = move |result: Result<Replicas, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            if trace {
                println!("{at:>7} change {number} ends {result:?}");
            }
            retry.if_failed(&result);
            let fate = match result {
                // An HDEL before the ring allows collections.
                Ok(written) if written.is_empty() => CollectionOutcome::Nothing,
                Ok(replicas) => CollectionOutcome::Done {
                    fallback: needed_fallback(&replicas),
                },
                Err(error) if error.was_maybe_applied() => CollectionOutcome::Unknown,
                Err(_) => CollectionOutcome::Nothing,
            };
            all.lock().ends(number, at, fate);
        };
        let options = PutOptions {
            timeout_ms: Some(TIMEOUT_MS),
            ..PutOptions::default()
        };
        let (keyspace, key) = (
            self.keyspace_with(key),
            Bytes::copy_from_slice(key.as_bytes()),
        );
        let value = match deed {
            CollectionOp::Set(_) => Some(Bytes::from(number.to_string())),
            CollectionOp::Remove(_) => None,
            CollectionOp::Delete => {
                let done = Box::new(move |put: Result<_, KvError>| {
                    ends(put.map(|put: rkv_quorum::PutOutcome| put.replicas));
                });
                return self.with(node, |engine| {
                    engine
                        .keys()
                        .put(&keyspace, &key, Write::Delete, &options, done);
                });
            }
        };
        let (CollectionOp::Set(field) | CollectionOp::Remove(field)) = deed else {
            return;
        };
        let name = Bytes::copy_from_slice(&[field]);
        let of = Collection::Hash;
        self.with(node, |engine| {
            let (again, space, name_of) = (engine.clone(), keyspace.clone(), key.clone());
            let parts = vec![(name.clone(), value)];
            let done: Done<Result<Changed, KvError>> = Box::new(move |changed| match changed {
                Ok(Changed::Written { replicas }) => ends(Ok(replicas)),
                Ok(Changed::OtherType) => ends(Ok(Replicas::new())),
                Err(error) => ends(Err(error)),
            });
            let read = Box::new(move |held: Result<KeyRead, KvError>| match held {
                Ok(held) => {
                    let change = (Change { of, parts }, held);
                    again
                        .collection_writer()
                        .apply(&space, &name_of, change, &options, done);
                }
                Err(error) => done(Err(error)),
            });
            engine
                .collection_writer()
                .read(&keyspace, &key, (of, vec![name]), read);
        });
    }

    fn read_collection(&mut self, node: usize, key: &str) {
        let number = self.collections.lock().looks_begin(key, self.now());
        self.log(|| format!("{} reads {key}, read {number}", self.nodes[node].name));
        let (all, clock) = (self.collections.clone(), self.now_ms.clone());
        let trace = self.options.trace;
        let done = Box::new(move |held: Result<KeyRead, KvError>| {
            let at = clock.load(Ordering::Relaxed);
            let number_of = |value: &Bytes| str::from_utf8(value).ok()?.parse::<u64>().ok();
            // A partial read need not reflect any write.
            let held = held.ok().filter(|held| !held.is_partial);
            let saw = held.map(|held| {
                let parts = held.parts.iter();
                let field = |(name, value): &(Bytes, Bytes)| {
                    Some((*name.first()?, number_of(value).unwrap_or(u64::MAX)))
                };
                parts.filter_map(field).collect::<BTreeMap<u8, u64>>()
            });
            if trace {
                println!("{at:>7} read {number} ends {saw:?}");
            }
            all.lock().looks_end(number, at, saw);
        });
        let keyspace = self.keyspace_with(key);
        self.with(node, |engine| {
            engine
                .collection_reader()
                .read(&keyspace, key.as_bytes(), ElementSelection::All, done);
        });
    }

    /// Starts the final read of every hash at every node.
    pub(super) fn read_collections_back(&mut self) {
        if !self.options.collections {
            return;
        }
        self.hash_reads_before = self.collections.lock().looks.len();
        for node in 0..self.nodes.len() {
            for hash in 0..HASHES {
                if self.is_reachable(node) && !self.nodes[node].left {
                    self.read_collection(node, &format!("h{hash}"));
                }
            }
        }
    }

    /// Checks the completed reads of hashes against the writes.
    pub(super) fn check_collections(&mut self) -> Result<(), String> {
        let excused = self.observer.is_excused();
        let (all, history) = (self.collections.lock(), self.history.lock());
        let judged = self.fields.step(&all, &history.flushes, excused);
        judged.map_err(|why| format!("18 collections: {why}"))
    }

    /// Returns whether the final reads of hashes have completed.
    pub(super) fn collections_are_read(&self) -> bool {
        let all = self.collections.lock();
        let last = self.hash_reads_before..all.looks.len();
        last.into_iter().all(|number| all.ended.contains(&number))
    }
}
