//! Acknowledged and rejected writes to the collections, counters and siblings of quorum keyspaces.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rkv_ct::chaos::values::{ValueType, create_keyspaces};
use rkv_ct::chaos::zoned;
use rkv_ct::differential::concurrent;
use rkv_ct::processes::{NodeOptions, Processes, Reply, run_alone};
use rkv_ct::transient::{check_reply, retry};
use serde_json::json;

/// Returns whether a reply reports that its write was not applied.
fn is_rejection(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if !text.starts_with("UNKNOWN"))
}

/// Has a failed write create the key on its coordinator alone. The next write is acknowledged, and
/// must outlive that node.
fn write_after_a_failed_creation(value_type: ValueType) -> Result<()> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    create_keyspaces(&cluster.nodes[0], "quorum=strict")?;
    let (coordinator, others) = cluster.nodes.split_at_mut(1);
    let coordinator = &mut coordinator[0];
    // This also enables the type, if its first use changes the ring.
    check_reply(value_type.call(coordinator, &value_type.write("other", 0))?)?;

    // The delays keep read repair from copying the key before the coordinator is lost.
    coordinator.set_faults(&json!({"delay_ms": {"node2": 20, "node3": 500}}))?;
    for node in others.iter() {
        node.set_faults(&json!({"disk": "full"}))?;
    }
    let failed = value_type.call(coordinator, &value_type.write("key", 0))?;
    ensure!(matches!(failed, Reply::Error(_)), "{failed:?}");
    // This waits for all replicas, which have rejected the write by then.
    value_type.call(coordinator, "RKV.REPLICAS key")?;
    for node in others.iter() {
        node.set_faults(&json!({}))?;
    }
    check_reply(value_type.call(coordinator, &value_type.write("key", 1))?)?;
    coordinator.kill()?;

    for node in others.iter() {
        let seen = retry(|| value_type.read_at(node, "key"))?;
        ensure!(seen.contains(&1), "{} misses the write", node.name);
        ensure!(!(seen.contains(&0) && is_rejection(&failed)), "{failed:?}");
        let exists = retry(|| check_reply(value_type.call(node, "EXISTS key")?))?;
        ensure!(exists == Reply::Integer(1), "{}: {exists:?}", node.name);
    }
    Ok(())
}

#[test]
fn increment_after_a_failed_one_outlives_its_coordinator() -> Result<()> {
    write_after_a_failed_creation(ValueType::Counter)
}

#[test]
fn field_after_a_failed_one_outlives_its_coordinator() -> Result<()> {
    write_after_a_failed_creation(ValueType::Hash)
}

#[test]
fn sibling_after_a_failed_one_outlives_its_coordinator() -> Result<()> {
    write_after_a_failed_creation(ValueType::Siblings)
}

#[test]
fn each_write_of_a_pipeline_that_fills_the_memory_gets_its_own_outcome() -> Result<()> {
    const PIPELINE: usize = 300;
    let limit = [("RKV_LIMITS__MEMORY_BYTES", "2MiB")];
    let cluster = Processes::cluster_with(3, "memory", &limit)?;
    let (mut redis, value) = (cluster.nodes[0].redis()?, "v".repeat(1_000));
    let command = |words: &[&str]| Vec::from_iter(words.iter().map(|it| (*it).to_owned()));
    let mut replies = Vec::new();
    while !replies.last().is_some_and(is_rejection) {
        ensure!(replies.len() < 100 * PIPELINE, "no write was rejected");
        let fields = (replies.len()..).take(PIPELINE);
        let writes = fields.map(|field| command(&["HSET", "hash", &field.to_string(), &value]));
        replies.extend(redis.pipeline(&Vec::from_iter(writes))?);
    }

    let reads = (0..replies.len()).map(|field| command(&["HEXISTS", "hash", &field.to_string()]));
    let reads = Vec::from_iter(reads);
    // Each node reads another quorum.
    for node in &cluster.nodes {
        let mut wrong = Vec::new();
        for (field, exists) in node.redis()?.pipeline(&reads)?.iter().enumerate() {
            let is_wrong = match exists {
                Reply::Integer(0) => !matches!(replies[field], Reply::Error(_)),
                Reply::Integer(1) => is_rejection(&replies[field]),
                _ => bail!("field {field} at {}: {exists:?}", node.name),
            };
            wrong.extend(is_wrong.then_some((field, &replies[field])));
        }
        ensure!(
            wrong.is_empty(),
            "at {}, {} fields contradict the replies to their writes, such as {:?}",
            node.name,
            wrong.len(),
            wrong[0]
        );
    }
    Ok(())
}

#[test]
fn concurrent_commands_keep_the_types_elements_and_ttls_of_keys() -> Result<()> {
    let report = concurrent::run("memory", 0, Duration::from_secs(5))?;
    ensure!(report.has_passed(), "{report}");
    Ok(())
}

#[test]
fn strict_reads_see_all_acknowledged_writes_amid_two_faults() -> Result<()> {
    run_alone();
    println!("{}", zoned::run(1)?);
    Ok(())
}

#[test]
#[ignore = "full size; RKV_ROUNDS is the number of runs, and RKV_FIRST_SEED the first seed"]
fn strict_reads_hold_for_many_seeds() -> Result<()> {
    run_alone();
    let number = |name, default| std::env::var(name).map_or(Ok(default), |it| it.parse::<u64>());
    let first = number("RKV_FIRST_SEED", 1)?;
    for seed in first..first + number("RKV_ROUNDS", 3)? {
        println!("seed {seed}:\n{}", zoned::run(seed)?);
    }
    Ok(())
}
