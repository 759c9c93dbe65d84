//! Reads all keys of a running Redis server: SCAN, then each key's type, TTL and value.
//!
//! The result is not a snapshot. A key that is written during the import is read in its old or its
//! new state. A long list that changes while it is read may have gaps, so its writers should be
//! paused.

use std::{io, slice};

use bytes::Bytes;
use rkv_records::commands::{KeyReader, Kind as Type, ReadError, text};
use rkv_records::{KeyExport, MAX_CHUNK_BYTES, Paging, Record};
use rkv_resp::Reply;

use super::destination::Destination;
use crate::failure::{Failure, Kind};
use crate::import::redis::{Redis, rejection};
use crate::now_ms;
use crate::output::progress::Progress;

/// The COUNT argument of SCAN.
const SCAN_COUNT: usize = 500;
const PAGING: Paging = Paging {
    first_count: 500,
    next_count: |count, _| count,
    chunk_bytes: MAX_CHUNK_BYTES,
};
/// Maximum attempts to read a key whose type keeps changing.
const MAX_ATTEMPTS: usize = 8;

/// A key that is being read.
struct KeyRead {
    export: KeyExport,
    /// The chunks that have not been sent yet.
    chunks: Vec<Record>,
    error: Option<ReadError>,
}

impl KeyRead {
    /// Returns the next command, or `None` if the key is complete or has failed.
    fn command(&self) -> Option<Vec<Bytes>> {
        self.export.command().filter(|_| self.error.is_none())
    }
}

/// Reads the next page of each unfinished key, in one pipeline. Returns whether there was any.
fn read_pages(redis: &mut Redis, reads: &mut [KeyRead]) -> Result<bool, Failure> {
    let unfinished = reads.iter_mut().filter_map(|it| Some((it.command()?, it)));
    let (commands, reads): (Vec<_>, Vec<_>) = unfinished.unzip();
    if commands.is_empty() {
        return Ok(false);
    }
    let (replies, now_ms) = (redis.pipeline(&commands)?, now_ms());
    for (read, reply) in reads.into_iter().zip(replies) {
        match read.export.accept(&reply, now_ms) {
            Ok(chunk) => read.chunks.extend(chunk),
            Err(error) => read.error = Some(error),
        }
    }
    Ok(true)
}

/// Reads the rest of a key, and sends all its chunks.
fn send_key(redis: &mut Redis, read: &mut KeyRead, to: &mut Destination) -> Result<(), Failure> {
    loop {
        read.chunks.drain(..).try_for_each(|chunk| to.push(chunk))?;
        if !read_pages(redis, slice::from_mut(read))? {
            return Ok(());
        }
    }
}

fn command(name: &'static str, key: &Bytes) -> Vec<Bytes> {
    vec![Bytes::from_static(name.as_bytes()), key.clone()]
}

/// Sends all keys of the selected database.
pub(super) fn read(
    redis: &mut Redis,
    to: &mut Destination,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut cursor = "0".to_owned();
    loop {
        let page = redis.call(&["SCAN", &cursor, "COUNT", &SCAN_COUNT.to_string()])?;
        let unexpected = || redis.lost(&io::Error::other("unexpected reply to SCAN"));
        let (next, keys) = match &page {
            Reply::Array(page) => match &page[..] {
                [next, Reply::Array(keys)] => (text(next), keys),
                _ => return Err(unexpected()),
            },
            _ => return Err(unexpected()),
        };
        let keys: Vec<Bytes> = keys.iter().filter_map(text).collect();
        // Bound memory use, however many keys SCAN returns.
        for keys in keys.chunks(32) {
            read_keys(redis, keys, to)?;
            progress.at(to.sent().keys, to.sent().bytes);
        }
        cursor = String::from_utf8_lossy(&next.unwrap_or_default()).into_owned();
        if cursor == "0" || cursor.is_empty() {
            return Ok(());
        }
    }
}

fn read_keys(redis: &mut Redis, keys: &[Bytes], to: &mut Destination) -> Result<(), Failure> {
    let mut left: Vec<Bytes> = keys.to_vec();
    for _ in 0..MAX_ATTEMPTS {
        let probes = left
            .iter()
            .flat_map(|key| [command("TYPE", key), command("PTTL", key)]);
        let probes: Vec<_> = probes.collect();
        let (replies, now_ms) = (redis.pipeline(&probes)?, now_ms());
        let mut reads = Vec::new();
        for (key, replies) in left.drain(..).zip(replies.chunks(2)) {
            let ends_ms = match replies.get(1) {
                Some(Reply::Integer(left_ms @ 0..)) => Some(now_ms + left_ms.unsigned_abs()),
                _ => None,
            };
            if let Reply::Error(text) = &replies[0] {
                let failure = rejection(&redis.host, text);
                return Err(failure.about(&format!("key '{}'", key.escape_ascii()), None));
            }
            match Type::of(&replies[0]) {
                Some(kind) => reads.push(KeyRead {
                    export: KeyExport::new(key, KeyReader::begin(kind, false), ends_ms, PAGING),
                    chunks: Vec::new(),
                    error: None,
                }),
                None if text(&replies[0]).is_some_and(|it| it == "none") => {}
                None => to.skip(&key, &text(&replies[0]).unwrap_or_default())?,
            }
        }
        // Two pages suffice for a small hash and its field TTLs.
        read_pages(redis, &mut reads)?;
        read_pages(redis, &mut reads)?;
        for mut read in reads {
            send_key(redis, &mut read, to)?;
            let key = read.export.key();
            match read.error {
                None => {}
                Some(ReadError::Changed) => left.push(key.clone()),
                Some(ReadError::Refused(text)) => {
                    let text = format!(
                        "the Redis server at {} failed to read key '{}': {text}",
                        redis.host,
                        key.escape_ascii()
                    );
                    return Err(Failure::new(Kind::Refused, "redis", text));
                }
            }
        }
        if left.is_empty() {
            return Ok(());
        }
    }
    let text = format!(
        "key '{}' kept changing its type during the import",
        left[0].escape_ascii()
    );
    Err(Failure::new(Kind::Refused, "redis", text))
}
