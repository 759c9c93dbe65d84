//! Keys and values, and the bulk reads and writes that are not part of the load.

use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use rkv_client::redis::Value as Reply;
use rkv_client::{Client, ReadOptions, WriteOptions};
use rkv_testkit::Rng;
use tokio::runtime::Runtime;

use super::history::{Anomaly, INITIAL, WriteId};
use crate::processes::DEFAULT_TIMEOUT;
use crate::transient::{Pending, retry};

/// The size of the start of a value, which names its key and its write.
pub(super) const HEADER_BYTES: usize = 16;
/// The number of positions in the random bytes at which the rest of a value may start.
const OFFSETS: u64 = 1 << 20;
/// Limits of the keys that are read or written with one call.
const MAX_CHUNK_KEYS: usize = 16_384;
const MAX_CHUNK_BYTES: usize = 16 << 20;
/// The number of keys of one DEL.
const DELETE_KEYS: usize = 500;

/// Generates incompressible values that identify their write.
pub(super) struct Values {
    value_bytes: usize,
    random_bytes: Vec<u8>,
}

impl Values {
    pub(super) fn new(value_bytes: usize) -> Values {
        let mut rng = Rng(1);
        let words = (OFFSETS as usize + value_bytes).div_ceil(8);
        let random_bytes = (0..words).flat_map(|_| rng.draw().to_le_bytes());
        Values {
            value_bytes,
            random_bytes: random_bytes.collect(),
        }
    }

    /// Returns the value that `write` gives to the key with this index.
    pub(super) fn encode(&self, key: usize, write: WriteId) -> Bytes {
        let (key, write) = (key as u64, write as u64);
        let offset = Rng(key ^ (write << 32)).below(OFFSETS) as usize;
        let mut value = Vec::with_capacity(self.value_bytes);
        value.extend_from_slice(&write.to_le_bytes());
        value.extend_from_slice(&key.to_le_bytes());
        value.extend_from_slice(&self.random_bytes[offset..][..self.value_bytes - HEADER_BYTES]);
        value.into()
    }

    /// Returns the write of `value`. Fails if that is not a value of the key with this index.
    pub(super) fn decode(&self, key: usize, value: &[u8]) -> Result<WriteId, Anomaly> {
        let write = value.first_chunk().ok_or(Anomaly::WrongValue)?;
        let write = u64::from_le_bytes(*write) as WriteId;
        match self.encode(key, write) == value {
            true => Ok(write),
            false => Err(Anomaly::WrongValue),
        }
    }
}

/// The keys with one prefix and the indexes below `count`.
#[derive(Debug, Clone)]
pub(super) struct KeySet {
    pub(super) keyspace: &'static str,
    pub(super) prefix: String,
    pub(super) count: usize,
    /// Whether their deletion was acknowledged.
    pub(super) is_deleted: bool,
}

impl KeySet {
    pub(super) fn new(keyspace: &'static str, prefix: &str, count: usize) -> KeySet {
        KeySet {
            keyspace,
            prefix: prefix.to_owned(),
            count,
            is_deleted: false,
        }
    }

    pub(super) fn deleted(self) -> KeySet {
        KeySet {
            is_deleted: true,
            ..self
        }
    }

    pub(super) fn key(&self, index: usize) -> String {
        format!("{}:{index:012}", self.prefix)
    }

    fn chunks(&self, size: usize) -> impl Iterator<Item = Range<usize>> {
        let starts = (0..self.count).step_by(size);
        starts.map(move |start| start..self.count.min(start + size))
    }
}

/// Blocking access to the cluster's data.
pub(super) struct Dataset {
    pub(super) client: Client,
    pub(super) values: Arc<Values>,
    pub(super) runtime: Runtime,
}

impl Dataset {
    fn chunk_keys(&self) -> usize {
        (MAX_CHUNK_BYTES / self.values.value_bytes).min(MAX_CHUNK_KEYS)
    }

    /// Gives each key its initial value. Repeats writes after transient errors.
    pub(super) fn write(&self, keys: &KeySet, options: &WriteOptions) -> Result<()> {
        let client = self.client.keyspace(keys.keyspace);
        let entry = |index: &usize| (keys.key(*index), self.values.encode(*index, INITIAL));
        for chunk in keys.chunks(self.chunk_keys()) {
            let mut unwritten = Vec::from_iter(chunk);
            retry(|| {
                let writing = client.put_many_with(unwritten.iter().map(entry), options);
                let results = self.runtime.block_on(writing);
                let mut has_failed = results.iter().map(Result::is_err);
                unwritten.retain(|_| has_failed.next() != Some(false));
                results.into_iter().try_for_each(repeatable)
            })?;
        }
        Ok(())
    }

    /// Passes the index and value of each key to `visit`. Repeats reads after transient errors.
    pub(super) fn read(
        &self,
        keys: &KeySet,
        options: &ReadOptions,
        visit: &mut dyn FnMut(usize, Option<Bytes>),
    ) -> Result<()> {
        let client = self.client.keyspace(keys.keyspace);
        for chunk in keys.chunks(self.chunk_keys()) {
            let values: Vec<Option<Bytes>> = retry(|| {
                let names = chunk.clone().map(|index| keys.key(index));
                let results = self.runtime.block_on(client.get_many_with(names, options));
                results.into_iter().map(repeatable).collect()
            })?;
            chunk
                .zip(values)
                .for_each(|(index, value)| visit(index, value));
        }
        Ok(())
    }

    /// Deletes the keys. Repeats deletes after transient errors.
    pub(super) fn delete(&self, keys: &KeySet) -> Result<()> {
        for chunk in keys.chunks(DELETE_KEYS) {
            let mut command = vec!["DEL".to_owned()];
            command.extend(chunk.map(|index| keys.key(index)));
            retry(|| self.command(keys.keyspace, command.clone()))?;
        }
        Ok(())
    }

    /// Runs a Redis command that may be repeated.
    pub(super) fn command(&self, keyspace: &str, command: Vec<String>) -> Result<Reply> {
        let redis = self
            .client
            .keyspace(keyspace)
            .redis()
            .within(DEFAULT_TIMEOUT);
        repeatable(self.runtime.block_on(redis.command(command)))
    }
}

/// Converts the result of a call that may be repeated. A transient error becomes [`Pending`].
pub(super) fn repeatable<T>(result: rkv_client::Result<T>) -> Result<T> {
    result.map_err(
        |error| match error.is_retryable() || error.was_maybe_applied() {
            true => Pending(error.to_string()).into(),
            false => error.into(),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_misplaced_value_is_rejected() {
        let values = Values::new(100);
        let value = values.encode(7, 42);
        assert_eq!((value.len(), values.decode(7, &value)), (100, Ok(42)));
        assert_eq!(values.decode(8, &value), Err(Anomaly::WrongValue));
        for length in [0, 8, 99] {
            assert_eq!(values.decode(7, &value[..length]), Err(Anomaly::WrongValue));
        }
        for position in [0, 8, 99] {
            let mut damaged = value.to_vec();
            damaged[position] ^= 1;
            assert_eq!(values.decode(7, &damaged), Err(Anomaly::WrongValue));
        }
    }
}
