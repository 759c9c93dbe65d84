//! Concurrent clients of a keyspace whose n is below the ring's, or keeps changing.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::{Keyspace, KvError, Write};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{GetOutcome, PutOutcome, ReplicaStatus, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_quorum::tally::Role;
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::client::{AFTERWARDS_MS, TIMEOUT_MS};
use super::{SimEvent, World};
use crate::check::replica_changes::is_deleted;
use crate::options::KeyspaceN;

const NAME: &str = "resized";
/// The number of keys while n changes, and with a fixed n, where every partition should have some.
const FEW_KEYS: u32 = 9;
const MANY_KEYS: u32 = 24;

fn is_of_owners(replicas: &Replicas) -> bool {
    replicas.iter().all(|replica| replica.role == Role::Owner)
}

/// Returns whether several nodes have stored a write.
fn is_replicated(replicas: &Replicas) -> bool {
    let mut holders = replicas.iter().filter(|it| it.result == ReplicaStatus::Ok);
    let first = holders.next();
    first.is_some_and(|first| holders.any(|other| other.node != first.node))
}

fn timestamp_of(got: GetOutcome) -> Option<Timestamp> {
    got.object.and_then(|object| object.version().stamp())
}

impl World {
    /// Reads or writes a key, or occasionally changes n.
    pub(super) fn use_keyspace_with_own_n(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let after = self.rng.random_range(1..40);
        self.push(after, SimEvent::KeyspaceWithOwnN);
        let node = self.rng.random_range(0..self.nodes.len());
        let serves = self.is_joined(node) || self.is_bootstrap_node(node);
        if !serves || !self.is_reachable(node) {
            return;
        }
        let key = self.rng.random_range(0..self.own_n_keys());
        match (self.keyspace_with_own_n(node), self.rng.random_range(0..40)) {
            (None, 0..10) => self.set_n(node, false),
            (None, _) => {}
            (Some(_), 0) if self.fixed_n().is_none() => self.set_n(node, true),
            (Some(keyspace), 1..20) => self.write_own_n_key(node, &keyspace, key),
            (Some(keyspace), _) => self.read_own_n_key(node, &keyspace, key),
        }
    }

    /// Reads every key through every node, after convergence.
    pub(super) fn read_own_n_keys_back(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(keyspace) = self.keyspace_with_own_n(node) else {
                continue;
            };
            for key in 0..self.own_n_keys() {
                let check = self.replica_changes.clone();
                let start = check.lock().begin_final_read(key);
                self.get_own_n_key(node, &keyspace, key, move |got| {
                    let found = got.map(timestamp_of).map_err(|error| error.to_string());
                    check.lock().final_read(start, found);
                });
            }
        }
    }

    fn keyspace_with_own_n(&self, node: usize) -> Option<Arc<Keyspace>> {
        let running = self.nodes[node].running.as_ref()?;
        running.engine.catalog().keyspace(Some(NAME)).ok()
    }

    fn fixed_n(&self) -> Option<u8> {
        match self.options.keyspace_n? {
            KeyspaceN::Fixed(n) => Some(n),
            KeyspaceN::Changing => None,
        }
    }

    fn own_n_keys(&self) -> u32 {
        self.fixed_n().map_or(FEW_KEYS, |_| MANY_KEYS)
    }

    /// Returns the n that each request specifies, if the bug is injected that hides it from the
    /// ring.
    fn n_of_requests(&self) -> Option<u32> {
        let is_hidden = self.options.reorders_without_handoff;
        self.fixed_n().filter(|_| is_hidden).map(u32::from)
    }

    /// Changes the keyspace's n, or creates the keyspace with a strict or a sloppy quorum.
    fn set_n(&mut self, node: usize, exists: bool) {
        let n = self.rng.random_range(1..=3u8);
        let (name, n) = (NAME.to_owned(), self.fixed_n().unwrap_or(n).to_string());
        let change = if exists {
            self.count("asked to change n");
            let settings = Settings::of(&[("n", &n)]);
            KeyspaceChange::Set { name, settings }
        } else if self.n_of_requests().is_some() {
            let settings = Settings::default();
            KeyspaceChange::Create { name, settings }
        } else {
            let quorum = ["owners", "sloppy", "strict"][self.rng.random_range(0..3)];
            let settings = Settings::of(&[("n", &n), ("quorum", quorum)]);
            KeyspaceChange::Create { name, settings }
        };
        self.log(|| format!("{} receives {change:?}", self.nodes[node].name));
        let request = AdminRequest::Keyspace(change);
        self.with(node, |engine| engine.admin(request, Box::new(drop)));
    }

    fn write_own_n_key(&mut self, node: usize, keyspace: &Arc<Keyspace>, key: u32) {
        let write = match is_deleted(key) && self.rng.random() {
            true => Write::Delete,
            false => Write::Value {
                body: Bytes::from_static(b"r"),
                at_ms: None,
            },
        };
        let n = keyspace.defaults.n;
        self.log(|| format!("{} puts r{key} with n = {n:?}", self.nodes[node].name));
        let (check, trace) = (self.replica_changes.clone(), self.options.trace);
        let start = check.lock().begin(key);
        let destroys_member = self.options.destroys_member();
        let done = Box::new(move |put: Result<PutOutcome, KvError>| {
            if trace {
                println!("        the put of r{key} ends {put:?}");
            }
            if let Some(put) = put.ok().filter(|put| is_of_owners(&put.replicas)) {
                let is_replicated = is_replicated(&put.replicas);
                if is_replicated || !destroys_member {
                    check.lock().acknowledged(start, put.stamp, is_replicated);
                }
            }
        });
        let options = PutOptions {
            n: self.n_of_requests(),
            timeout_ms: Some(TIMEOUT_MS),
            ..PutOptions::default()
        };
        self.with(node, |engine| {
            engine.keys().put(
                keyspace,
                format!("r{key}").as_bytes(),
                write,
                &options,
                done,
            );
        });
    }

    fn read_own_n_key(&mut self, node: usize, keyspace: &Arc<Keyspace>, key: u32) {
        let check = self.replica_changes.clone();
        let start = check.lock().begin(key);
        self.get_own_n_key(node, keyspace, key, move |got| {
            if let Some(got) = got.ok().filter(|got| is_of_owners(&got.replicas)) {
                check.lock().read(start, timestamp_of(got));
            }
        });
    }

    fn get_own_n_key(
        &mut self,
        node: usize,
        keyspace: &Arc<Keyspace>,
        key: u32,
        on_result: impl FnOnce(Result<GetOutcome, KvError>) + Send + 'static,
    ) {
        let n = keyspace.defaults.n;
        self.log(|| format!("{} gets r{key} with n = {n:?}", self.nodes[node].name));
        let trace = self.options.trace;
        let done = Box::new(move |got: Result<GetOutcome, KvError>| {
            if trace {
                println!("        the get of r{key} ends {got:?}");
            }
            on_result(got);
        });
        let options = GetOptions {
            n: self.n_of_requests(),
            timeout_ms: Some(TIMEOUT_MS),
            ..GetOptions::default()
        };
        self.with(node, |engine| {
            engine
                .keys()
                .get(keyspace, format!("r{key}").as_bytes(), &options, done);
        });
    }
}
