//! Reads an object in chunks. Its size is untrusted, so nothing is allocated for it unchecked.

use std::io::Read;
use std::sync::LazyLock;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::{GetResult, GetResultPayload};
use rkv_server::process::machine_bytes;

use super::{READ, STALL_TIMEOUT, Store, Version, directory};
use crate::error::{BackupError, Result};

const FILE_CHUNK_BYTES: u64 = 1 << 20;

/// Returns the size of the largest object or line that this host holds in memory. Decoding and
/// sending it takes further copies.
pub fn max_buffer_bytes() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| machine_bytes().unwrap_or(u64::MAX) / 4);
    *BYTES
}

/// An object that is being read.
pub(crate) struct Download<'a> {
    store: &'a Store,
    name: &'a str,
    /// The size of the object.
    pub(crate) bytes: u64,
    pub(super) version: Version,
    received_bytes: u64,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
}

impl<'a> Download<'a> {
    pub(super) fn new(store: &'a Store, name: &'a str, response: GetResult) -> Download<'a> {
        let bytes = response.meta.size;
        let chunks = match response.payload {
            GetResultPayload::Stream(chunks) => chunks,
            // The library's stream switches threads for every 8 KiB.
            GetResultPayload::File(file, _) => stream::try_unfold(file, move |file| async move {
                let read = move || {
                    let mut chunk = Vec::with_capacity(bytes.min(FILE_CHUNK_BYTES) as usize);
                    let length = (&file).take(FILE_CHUNK_BYTES).read_to_end(&mut chunk)?;
                    Ok((length > 0).then(|| (Bytes::from(chunk), file)))
                };
                tokio::task::spawn_blocking(read)
                    .await?
                    .map_err(directory::failure)
            })
            .boxed(),
        };
        Download {
            store,
            name,
            bytes,
            version: Version(response.meta.e_tag),
            received_bytes: 0,
            chunks,
        }
    }

    /// Returns the next chunk, or `None` after exactly [`Download::bytes`].
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        let request = self.chunks.try_next();
        let chunk = self
            .store
            .run_within(STALL_TIMEOUT, READ, self.name, request)
            .await?;
        self.received_bytes += chunk.as_ref().map_or(0, Bytes::len) as u64;
        if self.received_bytes > self.bytes || chunk.is_none() && self.received_bytes < self.bytes {
            return Err(self.failure("its size changed during the request".to_owned()));
        }
        Ok(chunk)
    }

    /// Reads the whole object. Fails if it does not fit in memory.
    pub(crate) async fn collect(mut self) -> Result<Bytes> {
        let mut all = Vec::new();
        if self.bytes > max_buffer_bytes() || all.try_reserve_exact(self.bytes as usize).is_err() {
            return Err(self.failure(format!(
                "its {} bytes need a host with more memory",
                self.bytes
            )));
        }
        while let Some(chunk) = self.next().await? {
            all.extend_from_slice(&chunk);
        }
        Ok(all.into())
    }

    fn failure(&self, cause: String) -> BackupError {
        BackupError::Store {
            operation: READ,
            object: self.store.url(self.name),
            cause,
        }
    }
}
