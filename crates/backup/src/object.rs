//! The encoding of the objects of a continuous backup.
//!
//! ```text
//! object:  "rkvb" | version (4) | payload | checksum (16)
//! segment: (ms (8) | seq (8) | length (4) | record)...
//! part:    (length (4) | key | length (4) | value)...
//! ```

use bytes::{Buf, BufMut, Bytes};
use rkv_changes::{Position, Record};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::Xxh3;

use crate::Store;
use crate::error::{BackupError, Result};

/// The magic bytes and the format version.
const HEADER: &[u8] = b"rkvb\0\0\0\x01";
const CHECKSUM_BYTES: usize = 16;

/// The checksum includes the name, so that an object cannot pass for another.
fn checksum(name: &str, header: &[u8], payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = Xxh3::new();
    for bytes in [name.as_bytes(), header, payload] {
        hasher.update(bytes);
    }
    hasher.digest128().to_be_bytes()
}

pub(crate) async fn write(store: &Store, name: &str, payload: Bytes) -> Result<()> {
    let checksum = Bytes::copy_from_slice(&checksum(name, HEADER, &payload));
    store.put(name, &[HEADER.into(), payload, checksum]).await
}

/// Reads and verifies an object. Returns its decoded payload and the payload's size.
pub(crate) async fn read<T>(
    store: &Store,
    name: &str,
    decode: fn(Bytes) -> Option<T>,
) -> Result<(T, u64)> {
    let corrupt = |problem: &str| BackupError::Corrupt(store.url(name), problem.to_owned());
    let (mut bytes, _) = store.get(name).await?;
    let length = bytes.len().checked_sub(HEADER.len() + CHECKSUM_BYTES);
    let length = length.ok_or_else(|| corrupt("it is truncated"))?;
    let (header, payload) = (bytes.split_to(HEADER.len()), bytes.split_to(length));
    if bytes[..] != checksum(name, &header, &payload) {
        return Err(corrupt("checksum mismatch"));
    } else if header != HEADER {
        return Err(BackupError::TooNew(store.url(name)));
    }
    let decoded = decode(payload).ok_or_else(|| corrupt("its contents cannot be decoded"))?;
    Ok((decoded, length as u64))
}

pub(crate) fn encode_json(document: &impl Serialize) -> Bytes {
    serde_json::to_vec(document)
        .expect("a plain structure")
        .into()
}

pub(crate) fn decode_json<T: DeserializeOwned>(payload: Bytes) -> Option<T> {
    serde_json::from_slice(&payload).ok()
}

fn put(payload: &mut Vec<u8>, bytes: &[u8]) {
    payload.put_u32(u32::try_from(bytes.len()).expect("requests are bounded"));
    payload.extend_from_slice(bytes);
}

fn take(payload: &mut Bytes) -> Option<Bytes> {
    let length = payload.try_get_u32().ok()? as usize;
    (length <= payload.len()).then(|| payload.split_to(length))
}

/// Appends records to the payload of a segment, without decoding them.
pub fn encode_records(payload: &mut Vec<u8>, records: &[Record]) {
    for record in records {
        payload.put_u64(record.position.ms);
        payload.put_u64(record.position.seq);
        put(payload, &record.body);
    }
}

/// Decodes the payload of a segment; `None` if it is malformed.
pub fn decode_records(mut payload: Bytes) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !payload.is_empty() {
        let position = Position::from((payload.try_get_u64().ok()?, payload.try_get_u64().ok()?));
        let record = Record::from((position, take(&mut payload)?));
        record.header().ok()?;
        records.push(record);
    }
    Some(records)
}

/// Appends store entries to the payload of a base's part.
pub fn encode_entries(payload: &mut Vec<u8>, entries: &[(Bytes, Bytes)]) {
    for (key, value) in entries {
        put(payload, key);
        put(payload, value);
    }
}

/// Decodes the payload of a base's part; `None` if it is malformed.
pub fn decode_entries(mut payload: Bytes) -> Option<Vec<(Bytes, Bytes)>> {
    let mut entries = Vec::new();
    while !payload.is_empty() {
        entries.push((take(&mut payload)?, take(&mut payload)?));
    }
    Some(entries)
}
