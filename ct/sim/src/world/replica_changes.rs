//! Concurrent clients of a keyspace whose n an operator keeps changing.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use rkv_kv::{Keyspace, KvError, Write};
use rkv_quorum::outcome::{GetOutcome, PutOutcome, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_quorum::tally::Role;
use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;

use super::client::{AFTERWARDS_MS, TIMEOUT_MS};
use super::{SimEvent, World};
use crate::check::replica_changes::is_deleted;

const NAME: &str = "resized";
const KEYS: u32 = 9;

fn is_of_owners(replicas: &Replicas) -> bool {
    replicas.iter().all(|replica| replica.role == Role::Owner)
}

impl World {
    /// Reads or writes a key, or occasionally changes n.
    pub(super) fn use_changing_keyspace(&mut self) {
        if self.now() >= self.options.trouble_ms + AFTERWARDS_MS {
            return;
        }
        let after = self.rng.random_range(1..40);
        self.push(after, SimEvent::ChangingKeyspace);
        let node = self.rng.random_range(0..self.nodes.len());
        if !self.is_joined(node) || !self.is_reachable(node) {
            return;
        }
        let running = self.nodes[node].running.as_ref();
        if let Some(running) = running {
            let view = running.engine.view();
            self.replica_changes.lock().ring_in_use(view.ring());
        }
        let keyspace = running.and_then(|it| it.engine.catalog().keyspace(Some(NAME)).ok());
        let key = self.rng.random_range(0..KEYS);
        match (keyspace, self.rng.random_range(0..40)) {
            (None, 0..10) => self.set_n(node, false),
            (None, _) => {}
            (Some(_), 0) => self.set_n(node, true),
            (Some(keyspace), 1..20) => self.write_changing_key(node, &keyspace, key),
            (Some(keyspace), _) => self.read_changing_key(node, &keyspace, key),
        }
    }

    /// Changes the keyspace's n, or creates the keyspace with a strict or a sloppy quorum.
    fn set_n(&mut self, node: usize, exists: bool) {
        let (name, n) = (NAME.to_owned(), self.rng.random_range(1..=3u8).to_string());
        let change = if exists {
            self.count("asked to change n");
            let settings = Settings::of(&[("n", &n)]);
            KeyspaceChange::Set { name, settings }
        } else {
            let quorum = if self.rng.random() {
                "strict"
            } else {
                "sloppy"
            };
            let settings = Settings::of(&[("n", &n), ("quorum", quorum)]);
            KeyspaceChange::Create { name, settings }
        };
        self.log(|| format!("{} receives {change:?}", self.nodes[node].name));
        let request = AdminRequest::Keyspace(change);
        self.with(node, |engine| engine.admin(request, Box::new(drop)));
    }

    fn write_changing_key(&mut self, node: usize, keyspace: &Arc<Keyspace>, key: u32) {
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
        let done = Box::new(move |put: Result<PutOutcome, KvError>| {
            if trace {
                println!("        the put of r{key} ends {put:?}");
            }
            if let Some(put) = put.ok().filter(|put| is_of_owners(&put.replicas)) {
                check.lock().acknowledged(start, put.stamp);
            }
        });
        let options = PutOptions {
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

    fn read_changing_key(&mut self, node: usize, keyspace: &Arc<Keyspace>, key: u32) {
        let n = keyspace.defaults.n;
        self.log(|| format!("{} gets r{key} with n = {n:?}", self.nodes[node].name));
        let (check, trace) = (self.replica_changes.clone(), self.options.trace);
        let start = check.lock().begin(key);
        let done = Box::new(move |got: Result<GetOutcome, KvError>| {
            if trace {
                println!("        the get of r{key} ends {got:?}");
            }
            if let Some(got) = got.ok().filter(|got| is_of_owners(&got.replicas)) {
                let found = got.object.and_then(|object| object.version().stamp());
                check.lock().read(start, found);
            }
        });
        let options = GetOptions {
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
