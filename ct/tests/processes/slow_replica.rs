//! The commands of database 0 and the Rust client, while one of three replicas is slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use rkv_client::{Client, CoverageOptions, Merging};
use rkv_ct::processes::{NodeOptions, Processes, eventually, run_alone};
use rkv_ct::redis::{Redis, Reply};
use rkv_resp::table;
use rkv_storage::stall_factor;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::own_services::Limiter;
use crate::quorum_requests::suspects;

/// Requests that leave no key behind. `#` is replaced by a number, which varies the owners.
const REQUESTS: &str = "\
    SET k# v; SET k# v KEEPTTL; SETEX k# 99 v; PSETEX k# 99000 v; MSET k# v l# v m# v; GET k#; \
    MGET k# l# m# a# b# c#; GETEX k# EX 99; GETRANGE k# 0 1; SUBSTR k# 0 1; STRLEN k#; GETBIT k# 1; \
    INCR n#; DECR n#; INCRBY n# 2; DECRBY n# 2; GET n#; \
    RKV.PUT l# v; RKV.GET l#; RKV.DELETE l#; RKV.PREFLIST l#; \
    RKV.PUT l# v KEYSPACE carts; RKV.GET l# KEYSPACE carts; RKV.DELETE l# KEYSPACE carts; \
    HSET h# a 1; HMSET h# b 2 c 3; HGET h# x; HGETALL h#; HMGET h# a x; HEXISTS h# x; HKEYS h#; \
    HVALS h#; HLEN h#; HSTRLEN h# a; HRANDFIELD h#; HSCAN h# 0; \
    EXPIRE h# 99; PEXPIRE h# 99000; EXPIREAT h# 4000000000; PEXPIREAT h# 4000000000000; HDEL h# a; \
    TTL h#; PTTL h#; EXPIRETIME h#; PEXPIRETIME h#; PERSIST h#; EXISTS h#; TYPE h#; TOUCH h#; \
    OBJECT ENCODING h#; OBJECT REFCOUNT h#; OBJECT IDLETIME h#; MEMORY USAGE h#; \
    SADD s# a b; SREM s# a; SISMEMBER s# x; SMEMBERS s#; SCARD s#; SMISMEMBER s# a b; \
    SRANDMEMBER s#; SINTER s# t#; SUNION s# t#; SDIFF s# t#; SSCAN s# 0; \
    ZADD z# 1 a 2 b; ZREM z# a; ZSCORE z# a; ZRANGE z# 0 1; ZCARD z#; ZRANGEBYSCORE z# 0 9; \
    ZREVRANGE z# 0 1; ZREVRANGEBYSCORE z# 9 0; ZCOUNT z# 0 9; ZRANK z# b; ZREVRANK z# b; \
    ZMSCORE z# a b; ZRANGEBYLEX z# - +; ZREVRANGEBYLEX z# + -; ZLEXCOUNT z# - +; ZRANDMEMBER z#; \
    ZSCAN z# 0; DBSIZE; RANDOMKEY; SCAN 0; KEYS *; CLUSTER COUNTKEYSINSLOT #00; \
    CLUSTER GETKEYSINSLOT #00 1; DEL k# m# n# h#; UNLINK s# z#";

/// The commands that CONSISTENCY.md lists as waiting for every member or owner.
const MUST_WAIT: [&str; 3] = ["flushall", "flushdb", "rkv.replicas"];
/// The commands that access no data. OBJECT FREQ fails without an LFU eviction policy.
const NO_DATA: [&str; 3] = ["lolwut", "object|freq", "object|help"];

/// The durations of each request.
type Samples = BTreeMap<&'static str, Vec<Duration>>;

impl Merging for Limiter {
    fn merge(&mut self, _: Limiter) {}
}

/// Starts three nodes, of the example program if `has_services` is set.
fn cluster(has_services: bool) -> Result<Processes> {
    cluster_with(has_services, Vec::new())
}

fn cluster_with(has_services: bool, environment: Vec<(String, String)>) -> Result<Processes> {
    let options = NodeOptions {
        backend: "memory".to_owned(),
        durability: "batch".to_owned(),
        environment,
        faults: true,
        binary: has_services.then(|| env!("CARGO_BIN_EXE_rkv-example-node").into()),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    let node = &cluster.nodes[0];
    node.cli(&["keyspace", "set", "default", "counters=true"])?;
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    cluster.settle()?;
    Ok(cluster)
}

/// The number of rounds after which the keys repeat.
const KEY_SETS: usize = 160;

/// Adds `round_trip_ms` to the links between the last node and the other members.
fn delay_last_node(cluster: &Processes, round_trip_ms: u64) -> Result<()> {
    let others = cluster.nodes[..2].iter();
    let delays = BTreeMap::from_iter(others.map(|it| (&it.name, round_trip_ms / 2)));
    cluster.nodes[2].set_faults(&json!({ "delay_ms": delays }))
}

fn timed<T>(
    samples: &mut Samples,
    name: &'static str,
    request: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    let result = request().context(name);
    samples.entry(name).or_default().push(started.elapsed());
    result
}

fn run_commands(redis: &mut Redis, round: usize, samples: &mut Samples) -> Result<()> {
    for request in REQUESTS.split("; ") {
        let line = request.replace('#', &(1 + round * 37 % KEY_SETS).to_string());
        let args = Vec::from_iter(line.split(' '));
        let reply = timed(samples, request, || redis.call(&args))?;
        ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    Ok(())
}

fn run_client(
    runtime: &Runtime,
    client: &Client,
    round: usize,
    samples: &mut Samples,
) -> Result<()> {
    macro_rules! call {
        ($name:literal, $call:expr) => {
            timed(samples, concat!("Client: ", $name), || {
                Ok(runtime.block_on($call)?)
            })?
        };
    }
    let keys = Vec::from_iter((0..12).map(|it| format!("client{it}")));
    let key = keys[round % keys.len()].as_str();
    call!("put", client.put(key, "v"));
    call!("get", client.get(key));
    call!("delete", client.delete(key));
    call!("redis", client.redis().command(["EXISTS", key]));
    call!("put_many", async {
        let results = client.put_many(keys.iter().map(|key| (key, "v"))).await;
        results.into_iter().collect::<Result<(), _>>()
    });
    call!("get_many", async {
        let results = client.get_many(&keys).await;
        results.into_iter().collect::<Result<Vec<_>, _>>()
    });
    let listed = call!("scan", client.scan("client*").try_collect::<Vec<_>>());
    ensure!(listed.len() == keys.len(), "{listed:?}");
    let (service, options) = (client.service(), CoverageOptions::default());
    let states = service.query_all::<Limiter>("limiter", "", (), &options);
    call!("coverage", states.try_collect::<Vec<_>>());
    Ok(())
}

#[test]
fn requests_include_every_data_command_of_database_0() {
    let name_of = |request: &'static str| {
        let args = Vec::from_iter(request.split(' ').map(bytes::Bytes::from));
        table::resolve(&args).expect(request).text
    };
    let covered = BTreeSet::from_iter(REQUESTS.split("; ").map(name_of));
    let has_data = |category: &&str| ["@read", "@write", "@keyspace"].contains(category);
    let missing = table::all()
        .filter(|spec| spec.rejection.is_none() && spec.categories.iter().any(has_data))
        .map(|spec| spec.text)
        .filter(|name| !name.starts_with("function|") && !covered.contains(name));
    let exempt = MUST_WAIT.into_iter().chain(NO_DATA);
    assert_eq!(BTreeSet::from_iter(missing), BTreeSet::from_iter(exempt));
}

#[test]
fn commands_complete_while_an_unsuspected_replica_hangs() -> Result<()> {
    /// The limit for one request over all rounds.
    const MAX_TOTAL: Duration = Duration::from_secs(5);
    // On a busy host, all commands together can outlast the usual failure detection.
    let late_suspicion = (stall_factor::VARIABLE.to_owned(), "100".to_owned());
    let cluster = cluster_with(false, vec![late_suspicion])?;
    let (node, hanging) = (&cluster.nodes[0], &cluster.nodes[2]);
    let mut redis = node.redis()?;
    hanging.pause()?;
    let mut samples = Samples::new();
    for round in 0..4 {
        run_commands(&mut redis, round, &mut samples)?;
        for (request, durations) in &samples {
            let total: Duration = durations.iter().sum();
            ensure!(total <= MAX_TOTAL, "{request} waited: {durations:?}");
        }
        ensure!(
            !suspects(node, hanging),
            "a command waited for the failure detector"
        );
    }
    hanging.resume()
}

#[test]
fn client_learns_to_avoid_a_node_that_cannot_meet_its_timeout() -> Result<()> {
    let (cluster, runtime) = (cluster(true)?, Runtime::new()?);
    let builder = || Client::builder().seeds([cluster.nodes[0].peer_address()]);
    let mut client = None;
    eventually("the client connects", || {
        let builder = builder().timeout(Duration::from_millis(500));
        client = runtime.block_on(builder.build()).ok();
        client.is_some()
    })?;
    let client = client.context("no client")?;
    delay_last_node(&cluster, 600)?;
    eventually("all calls succeed", || {
        (0..3).all(|round| run_client(&runtime, &client, round, &mut Samples::new()).is_ok())
    })
}

#[test]
#[ignore = "measures latency; needs an optimised build and an idle host"]
fn distant_replica_adds_little_to_any_median_or_99th_percentile() -> Result<()> {
    run_alone();
    let setting = |name, default| std::env::var(name).map_or(Ok(default), |it| it.parse::<u64>());
    let phase = Duration::from_secs(setting("RKV_SECONDS", 40)?);
    let (cluster, runtime) = (cluster(true)?, Runtime::new()?);
    let client = runtime.block_on(crate::own_services::client(&cluster))?;
    let mut redis = cluster.nodes[0].redis()?;
    // Writes all keys and tombstones first, so that scans have the same work in both phases.
    for round in 0..KEY_SETS {
        run_commands(&mut redis, round, &mut Samples::new())?;
    }
    let mut run_for = |duration| -> Result<Samples> {
        let (started, mut samples) = (Instant::now(), Samples::new());
        for round in (0..).take_while(|_| started.elapsed() < duration) {
            run_commands(&mut redis, round, &mut samples)?;
            run_client(&runtime, &client, round, &mut samples)?;
        }
        Ok(samples)
    };

    let healthy = run_for(phase)?;
    delay_last_node(&cluster, setting("RKV_ROUND_TRIP_MS", 300)?)?;
    // The time in which nodes and clients measure the new distance.
    run_for(Duration::from_secs(6))?;
    let delayed = run_for(phase)?;

    let percentiles = |mut durations: Vec<Duration>| {
        durations.sort();
        [50, 99].map(|percent| durations[durations.len() * percent / 100].as_secs_f64() * 1e3)
    };
    println!("| request | median, ms | with the delay | p99, ms | with the delay |");
    let mut missed = Vec::new();
    for ((name, healthy), delayed) in healthy.into_iter().zip(delayed.into_values()) {
        let ([median, p99], [slow_median, slow_p99]) = (percentiles(healthy), percentiles(delayed));
        println!("| {name} | {median:.2} | {slow_median:.2} | {p99:.2} | {slow_p99:.2} |");
        if slow_median > median + 5.0 || slow_p99 > p99 + 25.0 {
            missed.push(name);
        }
    }
    ensure!(missed.is_empty(), "delayed too much: {missed:?}");
    Ok(())
}
