//! The final check: reads every key of every workload, and compares it with its history.

use std::collections::HashMap;

use anyhow::Result;
use bytes::Bytes;
use rkv_client::{ReadOptions, typed};

use super::dataset::{Dataset, KeySet, repeatable};
use super::event::Trial;
use super::history::{Anomaly, INITIAL};
use super::report::Check;
use super::workloads::{
    COUNTER_KEYSPACE, Counters, RegisterWorkload, SIDE_KEYS, add_in_service, counter_key, hash_key,
};
use crate::transient::retry;

/// Heals the cluster, and checks each workload. A workload that cannot be read fails its check.
pub(super) fn check_all(trial: &mut Trial<'_>) -> Vec<Check> {
    if let Err(error) = trial.cluster.heal() {
        println!("the cluster has not recovered; checking it anyway: {error:#}");
    }
    let (workloads, dataset) = (trial.workloads, &trial.workloads.dataset);
    let read_counter = |key: String| {
        let reply = dataset.command(COUNTER_KEYSPACE, vec!["GET".into(), key])?;
        Ok(reply.parse::<Option<u64>>()?.unwrap_or(0))
    };
    let read_service = |key: String| {
        let reading = add_in_service(dataset.client.clone(), key, 0);
        Ok(typed::decode(&repeatable(
            dataset.runtime.block_on(reading),
        )?)?)
    };
    vec![
        run("put", |check| keys(dataset, &workloads.strings, check)),
        run("hash", |check| {
            hashes(dataset, &workloads.hash_fields, check)
        }),
        run("counter", |check| {
            counters(&workloads.counters, &read_counter, check)
        }),
        run("raft", |check| keys(dataset, &workloads.raft_keys, check)),
        run("service", |check| {
            counters(&workloads.service_counters, &read_service, check)
        }),
        run("events", |check| keys_of_events(trial, check)),
    ]
}

fn run(name: &'static str, verify: impl FnOnce(&mut Check) -> Result<()>) -> Check {
    let mut check = Check::new(name);
    check.error = verify(&mut check).err().map(|error| format!("{error:#}"));
    check
}

fn register(workload: &RegisterWorkload, key: usize, value: Option<&[u8]>, check: &mut Check) {
    let latest = workload.history.lock().latest(key);
    check.record(
        || workload.keys.key(key),
        workload.check(key, latest, value),
    );
}

fn keys(dataset: &Dataset, workload: &RegisterWorkload, check: &mut Check) -> Result<()> {
    check.acknowledged_writes = workload.history.lock().acknowledged();
    let keys = KeySet {
        count: workload.history.lock().keys(),
        ..workload.keys.clone()
    };
    dataset.read(&keys, &ReadOptions::default(), &mut |key, value| {
        register(workload, key, value.as_deref(), check);
    })
}

fn hashes(dataset: &Dataset, workload: &RegisterWorkload, check: &mut Check) -> Result<()> {
    check.acknowledged_writes = workload.history.lock().acknowledged();
    let fields = workload.history.lock().keys();
    for first_field in 0..SIDE_KEYS {
        let command = vec!["HGETALL".to_owned(), hash_key(first_field)];
        let reply = retry(|| dataset.command(workload.keys.keyspace, command.clone()))?;
        let mut hash: HashMap<String, Bytes> = reply.parse()?;
        for field in (first_field..fields).step_by(SIDE_KEYS) {
            let value = hash.remove(&workload.keys.key(field));
            register(workload, field, value.as_deref(), check);
        }
        for unexpected in hash.into_keys() {
            check.record(|| unexpected, Err(Anomaly::WrongValue));
        }
    }
    Ok(())
}

fn counters(
    counters: &Counters,
    read: &dyn Fn(String) -> Result<u64>,
    check: &mut Check,
) -> Result<()> {
    let counters = *counters.lock();
    for (index, counter) in counters.iter().enumerate() {
        check.acknowledged_writes += counter.acknowledged;
        let value = retry(|| read(counter_key(index)))?;
        check.record(|| counter_key(index), counter.check(value));
    }
    Ok(())
}

/// Checks the keys that were repaired, flushed or reaped, on all their replicas.
fn keys_of_events(trial: &Trial<'_>, check: &mut Check) -> Result<()> {
    let dataset = &trial.workloads.dataset;
    let from_all_replicas = ReadOptions::default().r(trial.cluster.replicas);
    for keys in &trial.key_sets {
        check.acknowledged_writes += keys.count as u64;
        dataset.read(keys, &from_all_replicas, &mut |key, value| {
            let verdict = match (value, keys.is_deleted) {
                (None, true) => Ok(()),
                (Some(_), true) => Err(Anomaly::Resurrected),
                (None, false) => Err(Anomaly::Missing),
                (Some(value), false) if value == dataset.values.encode(key, INITIAL) => Ok(()),
                (Some(_), false) => Err(Anomaly::WrongValue),
            };
            check.record(|| keys.key(key), verdict);
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anyhow::bail;

    use super::super::dataset::Values;
    use super::super::history::Outcome;
    use super::*;

    #[test]
    fn one_outdated_key_fails_the_check() {
        let values = Arc::new(Values::new(100));
        let workload = RegisterWorkload::new(KeySet::new("default", "key", 3), &values);
        let write = workload.history.lock().begin(1);
        workload.history.lock().end(write, Outcome::Acknowledged);
        let mut check = Check::new("put");
        for key in 0..3 {
            register(
                &workload,
                key,
                Some(&values.encode(key, INITIAL)),
                &mut check,
            );
        }
        assert!(!check.has_passed());
        assert_eq!(
            check.examples,
            ["key:000000000001 lacks its last acknowledged write"]
        );
    }

    #[test]
    fn lost_or_unreadable_counter_fails_the_check() {
        let history = Counters::default();
        history.lock()[5].record(Outcome::Acknowledged);
        let passes = |read: &dyn Fn(String) -> Result<u64>| {
            run("counter", |check| counters(&history, read, check)).has_passed()
        };
        assert!(passes(&|key| Ok(u64::from(key == counter_key(5)))));
        assert!(!passes(&|_| Ok(0)));
        assert!(!passes(&|_| bail!("corrupt")));
    }
}
