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
use crate::store::Download;

/// The magic bytes and the format version.
pub(crate) const HEADER: &[u8] = b"rkvb\0\0\0\x01";
/// That of a quorum keyspace's manifests. An earlier release would restore them as Raft data.
pub(crate) const QUORUM_HEADER: &[u8] = b"rkvb\0\0\0\x02";
const CHECKSUM_BYTES: usize = 16;
const MAGIC_BYTES: usize = 4;
/// A larger object is read into memory only after a first pass has verified it.
const MAX_UNVERIFIED_BYTES: u64 = 64 << 20;
const MAX_JSON_BYTES: usize = 16 << 20;
/// Maximum number of entries in a part. The uploader's parts have far fewer.
const MAX_ENTRIES: usize = 1 << 21;

/// The checksum includes the name, so that an object cannot pass for another.
fn checksum(name: &str, header: &[u8], payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = Xxh3::new();
    for bytes in [name.as_bytes(), header, payload] {
        hasher.update(bytes);
    }
    hasher.digest128().to_be_bytes()
}

pub(crate) async fn write(store: &Store, name: &str, payload: Bytes) -> Result<()> {
    write_as(HEADER, store, name, payload).await
}

pub(crate) async fn write_as(
    header: &'static [u8],
    store: &Store,
    name: &str,
    payload: Bytes,
) -> Result<()> {
    let checksum = Bytes::copy_from_slice(&checksum(name, header, &payload));
    store.put(name, &[header.into(), payload, checksum]).await
}

/// Verifies the frame of an object whose bytes arrive in chunks.
struct FrameCheck {
    url: String,
    hasher: Box<Xxh3>,
    /// The number of bytes before the checksum that have yet to arrive.
    remaining: u64,
    header: Vec<u8>,
    checksum: Vec<u8>,
}

impl FrameCheck {
    fn new(store: &Store, name: &str, bytes: u64) -> FrameCheck {
        let mut hasher = Box::new(Xxh3::new());
        hasher.update(name.as_bytes());
        let remaining = bytes.saturating_sub(CHECKSUM_BYTES as u64);
        FrameCheck {
            url: store.url(name),
            hasher,
            remaining,
            header: Vec::new(),
            checksum: Vec::new(),
        }
    }

    fn update(&mut self, chunk: &[u8]) -> Result<()> {
        let (covered, checksum) = chunk.split_at(self.remaining.min(chunk.len() as u64) as usize);
        self.remaining -= covered.len() as u64;
        self.hasher.update(covered);
        self.header
            .extend(covered.iter().take(HEADER.len() - self.header.len()));
        self.checksum.extend_from_slice(checksum);
        match self.header.get(..MAGIC_BYTES) {
            Some(magic) if !HEADER.starts_with(magic) => {
                Err(self.corrupt("it has no valid header"))
            }
            _ => Ok(()),
        }
    }

    fn finish(&self) -> Result<()> {
        if self.header.len() < HEADER.len() {
            Err(self.corrupt("it is truncated"))
        } else if self.checksum != self.hasher.digest128().to_be_bytes() {
            Err(self.corrupt("checksum mismatch"))
        } else if self.header != HEADER && self.header != QUORUM_HEADER {
            Err(BackupError::TooNew(self.url.clone()))
        } else {
            Ok(())
        }
    }

    fn corrupt(&self, problem: &str) -> BackupError {
        BackupError::Corrupt(self.url.clone(), problem.to_owned())
    }
}

/// Verifies an object in constant memory, and returns the size of its payload.
pub(crate) async fn verify(store: &Store, name: &str) -> Result<u64> {
    verify_download(store, name, store.download(name).await?).await
}

async fn verify_download(store: &Store, name: &str, mut download: Download<'_>) -> Result<u64> {
    let mut check = FrameCheck::new(store, name, download.bytes);
    while let Some(chunk) = download.next().await? {
        check.update(&chunk)?;
    }
    check.finish()?;
    Ok(download.bytes - (HEADER.len() + CHECKSUM_BYTES) as u64)
}

/// Reads and verifies an object. Returns its decoded payload and the payload's size.
pub(crate) async fn read<T>(
    store: &Store,
    name: &str,
    decode: impl FnOnce(Bytes) -> Option<T>,
) -> Result<(T, u64)> {
    let mut download = store.download(name).await?;
    if download.bytes > MAX_UNVERIFIED_BYTES {
        verify_download(store, name, download).await?;
        download = store.download(name).await?;
    }
    let bytes = download.collect().await?;
    let mut check = FrameCheck::new(store, name, bytes.len() as u64);
    check.update(&bytes)?;
    check.finish()?;
    let payload = bytes.slice(HEADER.len()..bytes.len() - CHECKSUM_BYTES);
    let length = payload.len() as u64;
    let decoded = decode(payload).ok_or_else(|| check.corrupt("its contents cannot be decoded"))?;
    Ok((decoded, length))
}

pub(crate) fn encode_json(document: &impl Serialize) -> Bytes {
    serde_json::to_vec(document)
        .expect("a plain structure")
        .into()
}

pub(crate) fn decode_json<T: DeserializeOwned>(payload: Bytes) -> Option<T> {
    (payload.len() <= MAX_JSON_BYTES).then(|| serde_json::from_slice(&payload).ok())?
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
    while !payload.is_empty() && entries.len() < MAX_ENTRIES {
        entries.push((take(&mut payload)?, take(&mut payload)?));
    }
    payload.is_empty().then_some(entries)
}
