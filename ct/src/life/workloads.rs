//! The requests of the load, each of which records its outcome in a history.
//!
//! Puts and gets use the loaded keys. The *side workloads* only write, at a low rate: fields of
//! hashes, counters, keys of a Raft keyspace and the counters of a service. They have a client of
//! their own, so that their stalls do not delay the puts and gets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_bench::open_loop::{self, Failed, Operation};
use rkv_client::builder::MAX_IN_FLIGHT;
use rkv_client::{Client, Policy, WriteOptions, typed};
use rkv_testkit::Rng;

use super::Options;
use super::dataset::{Dataset, KeySet, Values, repeatable};
use super::history::{Anomaly, Counter, Outcome, Registers, WriteId};
use crate::transient::{Pending, retry};

/// The names of the operations of [`Workloads::main`] and of [`Workloads::side`], in order.
pub(super) const NAMES: [&str; 6] = ["put", "get", "hash", "counter", "raft", "service"];

/// The default of the Rust client.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const FLUSHED_KEYSPACE: &str = "flushed";
pub(super) const COUNTER_KEYSPACE: &str = "counters";
/// The number of hashes and of each kind of counter. With several, each event affects some.
pub(super) const SIDE_KEYS: usize = 32;
/// A prime above the maximum number of keys. Puts step by it, so they visit every key in turn.
const PUT_STRIDE: usize = 2_654_435_761;

/// Keys whose last write wins, and their history.
pub(super) struct RegisterWorkload {
    /// Names the keys. Its count is that of the loaded ones.
    pub(super) keys: KeySet,
    pub(super) history: Mutex<Registers>,
    values: Arc<Values>,
}

impl RegisterWorkload {
    pub(super) fn new(keys: KeySet, values: &Arc<Values>) -> Arc<RegisterWorkload> {
        Arc::new(RegisterWorkload {
            history: Mutex::new(Registers::new(keys.count)),
            keys,
            values: values.clone(),
        })
    }

    /// Checks the value of a read that had to reflect the write `latest`.
    pub(super) fn check(
        &self,
        key: usize,
        latest: WriteId,
        value: Option<&[u8]>,
    ) -> Result<(), Anomaly> {
        let found = value.map(|value| self.values.decode(key, value));
        self.history.lock().check(key, latest, found.transpose()?)
    }

    /// Returns an operation that passes a key's index and its new value to `send`. It overwrites
    /// the loaded keys in turn. If there are none, each write has a new key.
    fn writes<F>(
        self: &Arc<Self>,
        send: impl Fn(usize, Bytes) -> F + Send + Sync + 'static,
    ) -> Operation
    where
        F: Future<Output = rkv_client::Result<()>> + Send + 'static,
    {
        let workload = self.clone();
        Arc::new(move || {
            let mut history = workload.history.lock();
            let key = match workload.keys.count {
                0 => history.keys(),
                count => history.next_id() % count * PUT_STRIDE % count,
            };
            let id = history.begin(key);
            drop(history);
            let writing = send(key, workload.values.encode(key, id));
            let workload = workload.clone();
            Box::pin(async move {
                let result = writing.await;
                workload.history.lock().end(id, Outcome::of(&result));
                result.map_err(Failed::from)
            })
        })
    }

    /// Returns an operation that reads random keys, and checks their values.
    fn reads(self: &Arc<Self>, clients: Arc<Clients>) -> Operation {
        let workload = self.clone();
        let rng = Mutex::new(Rng(1));
        Arc::new(move || {
            let key = rng.lock().below(workload.keys.count as u64) as usize;
            let latest = workload.history.lock().latest(key);
            let reading = open_loop::get(clients.next(), workload.keys.key(key));
            let workload = workload.clone();
            Box::pin(async move {
                let value = reading.await?;
                workload
                    .check(key, latest, value.as_deref())
                    .map_err(|anomaly| {
                        Failed::new(
                            anomaly.kind(),
                            format!("{} {anomaly}", workload.keys.key(key)),
                        )
                    })
            })
        })
    }
}

/// The histories of [`SIDE_KEYS`] counters.
pub(super) type Counters = Arc<Mutex<[Counter; SIDE_KEYS]>>;

/// Returns an operation that passes the name of each counter in turn to `send`.
fn increments<F>(
    counters: &Counters,
    send: impl Fn(String) -> F + Send + Sync + 'static,
) -> Operation
where
    F: Future<Output = rkv_client::Result<()>> + Send + 'static,
{
    let counters = counters.clone();
    let started = AtomicUsize::new(0);
    Arc::new(move || {
        let index = started.fetch_add(1, Ordering::Relaxed) % SIDE_KEYS;
        let incrementing = send(counter_key(index));
        let counters = counters.clone();
        Box::pin(async move {
            let result = incrementing.await;
            counters.lock()[index].record(Outcome::of(&result));
            result.map_err(Failed::from)
        })
    })
}

pub(super) fn counter_key(index: usize) -> String {
    format!("counter:{index}")
}

/// Returns the key of the hash that has the field with this index.
pub(super) fn hash_key(field: usize) -> String {
    format!("hash:{}", field % SIDE_KEYS)
}

/// Adds `amount` to a counter of the service, and returns the encoded sum.
pub(super) async fn add_in_service(
    client: Client,
    key: String,
    amount: u64,
) -> rkv_client::Result<Bytes> {
    let command = typed::encode(&amount)?;
    Ok(client.service().call("counter", key, command).await?.0)
}

/// Clients that are used in turn, because each limits its requests in flight.
struct Clients {
    clients: Vec<Client>,
    used: AtomicUsize,
}

impl Clients {
    fn next(&self) -> Client {
        let used = self.used.fetch_add(1, Ordering::Relaxed);
        // A put and a get alternate, and each client must send both.
        self.clients[used / 2 % self.clients.len()].clone()
    }
}

/// All workloads and their histories.
pub(super) struct Workloads {
    /// The puts and the gets.
    pub(super) main: Vec<Operation>,
    /// The writes of the side workloads.
    pub(super) side: Vec<Operation>,
    pub(super) strings: Arc<RegisterWorkload>,
    pub(super) hash_fields: Arc<RegisterWorkload>,
    pub(super) counters: Counters,
    pub(super) raft_keys: Arc<RegisterWorkload>,
    pub(super) service_counters: Counters,
    pub(super) dataset: Dataset,
}

impl Workloads {
    /// Connects to the cluster, creates the keyspaces and writes the initial data.
    pub(super) fn load(options: &Options, seeds: Vec<String>) -> Result<Workloads> {
        let workloads = Workloads::connect(options, seeds)?;
        let Dataset {
            client, runtime, ..
        } = &workloads.dataset;
        for (keyspace, policy) in [
            (FLUSHED_KEYSPACE, Policy::quorum()),
            (COUNTER_KEYSPACE, Policy::quorum().set("counters", true)),
        ] {
            retry(|| repeatable(runtime.block_on(client.create(keyspace, policy.clone()))))?;
        }
        let keys = &workloads.strings.keys;
        workloads.dataset.write(keys, &WriteOptions::default())?;
        // This opens the connections, and gives each workload some data even at a rate of 0.
        for operation in workloads.side.iter().chain(&workloads.main) {
            for _ in 0..SIDE_KEYS {
                retry(|| {
                    Ok(runtime
                        .block_on(operation())
                        .map_err(|it| Pending(it.message))?)
                })?;
            }
        }
        Ok(workloads)
    }

    fn connect(options: &Options, seeds: Vec<String>) -> Result<Workloads> {
        // One thread, as `rkv bench` has on a small host.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("load")
            .on_thread_park(rkv_client::yield_before_park)
            .enable_all()
            .build()?;
        let connect = || runtime.block_on(open_loop::connect(seeds.clone(), REQUEST_TIMEOUT));
        let clients = (0..options.callers.div_ceil(MAX_IN_FLIGHT)).map(|_| connect());
        let clients = Arc::new(Clients {
            clients: clients.collect::<Result<_, _>>()?,
            used: AtomicUsize::new(0),
        });
        let client = connect()?;
        let values = Arc::new(Values::new(options.value_bytes));
        let registers = |keys| RegisterWorkload::new(keys, &values);
        let mut workloads = Workloads {
            main: Vec::new(),
            side: Vec::new(),
            strings: registers(KeySet::new("default", "key", options.keys)),
            hash_fields: registers(KeySet::new("default", "field", 0)),
            counters: Counters::default(),
            raft_keys: registers(KeySet::new("strong", "key", 0)),
            service_counters: Counters::default(),
            dataset: Dataset {
                client,
                values,
                runtime,
            },
        };
        workloads.main = workloads.main_operations(clients);
        workloads.side = workloads.side_operations();
        Ok(workloads)
    }

    fn main_operations(&self, clients: Arc<Clients>) -> Vec<Operation> {
        let gets = self.strings.reads(clients.clone());
        let keys = self.strings.keys.clone();
        let put = move |key, value| open_loop::put(clients.next(), keys.key(key), value);
        vec![self.strings.writes(put), gets]
    }

    fn side_operations(&self) -> Vec<Operation> {
        let client = self.dataset.client.clone();

        let (redis, fields) = (client.redis(), self.hash_fields.keys.clone());
        let hash = self.hash_fields.writes(move |field, value| {
            let command = ("HSET", hash_key(field), fields.key(field), value);
            let redis = redis.clone();
            async move { redis.command(command).await.map(drop) }
        });

        let redis = client.keyspace(COUNTER_KEYSPACE).redis();
        let counter = increments(&self.counters, move |key| {
            let redis = redis.clone();
            async move { redis.command(("INCR", key)).await.map(drop) }
        });

        let keys = self.raft_keys.keys.clone();
        let raft_client = client.keyspace(keys.keyspace);
        let put = move |key, value| open_loop::put(raft_client.clone(), keys.key(key), value);
        let raft = self.raft_keys.writes(put);

        let service = increments(&self.service_counters, move |key| {
            let adding = add_in_service(client.clone(), key, 1);
            async move { adding.await.map(drop) }
        });
        vec![hash, counter, raft, service]
    }
}
