//! Writes test keys, and checks their values and replicas.

use anyhow::{Result, bail, ensure};

use super::{Redis, Reply};

/// Returns the test entries `key0 = value0` and so on, for the numbers in `range`.
pub fn entries(range: std::ops::Range<usize>) -> impl Iterator<Item = (String, String)> {
    range.map(|i| (format!("key{i}"), format!("value{i}")))
}

/// SETs `keys`, 200 at a time, and asserts that each was acknowledged.
pub fn set_all(redis: &mut Redis, keys: impl Iterator<Item = (String, String)>) -> Result<()> {
    let commands: Vec<Vec<String>> = keys
        .map(|(key, value)| vec!["SET".to_owned(), key, value])
        .collect();
    for chunk in commands.chunks(200) {
        for (command, reply) in chunk.iter().zip(redis.pipeline(chunk)?) {
            ensure!(
                reply == Reply::Simple("OK".to_owned()),
                "SET {}: {reply:?}",
                command[1]
            );
        }
    }
    Ok(())
}

/// GETs `keys`, 200 at a time, and asserts that each has its value.
pub fn expect_all(redis: &mut Redis, keys: impl Iterator<Item = (String, String)>) -> Result<()> {
    let all: Vec<(String, String)> = keys.collect();
    for chunk in all.chunks(200) {
        let commands: Vec<Vec<String>> = chunk
            .iter()
            .map(|(key, _)| vec!["GET".to_owned(), key.clone()])
            .collect();
        for ((key, value), reply) in chunk.iter().zip(redis.pipeline(&commands)?) {
            let expected = Reply::Bulk(Some(value.clone().into_bytes()));
            ensure!(reply == expected, "{key} should be {value}, got {reply:?}");
        }
    }
    Ok(())
}

/// Asserts that all replicas of `key` hold the same value (`RKV.REPLICAS`).
pub fn expect_equal_copies(redis: &mut Redis, key: &str) -> Result<()> {
    let seen = replica_versions(redis, key)?;
    ensure!(
        seen.iter().all(|(state, ..)| state != "unreachable"),
        "{key}: {seen:?}"
    );
    ensure!(seen.len() == 3, "{key} has {} replicas", seen.len());
    ensure!(seen.iter().all(|s| *s == seen[0]), "{key}: {seen:?}");
    Ok(())
}

/// Returns the state, version and value digest of each replica of `key`.
fn replica_versions(redis: &mut Redis, key: &str) -> Result<Vec<(String, String, String)>> {
    let Reply::Array(rows) = redis.call(&["RKV.REPLICAS", key])? else {
        bail!("RKV.REPLICAS {key} answered no array");
    };
    let mut seen = Vec::new();
    for row in rows {
        let Reply::Array(row) = row else {
            bail!("a row of RKV.REPLICAS is not an array");
        };
        // node, partition, replica, role, state, version, value-digest
        seen.push((row[4].text(), row[5].text(), row[6].text()));
    }
    Ok(seen)
}
