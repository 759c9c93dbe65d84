//! Writes a snapshot of the Redis databases as an RDB file, for SYNC on the Redis listener.
//!
//! ```text
//! snapshot --lines--> encoder thread --chunks--> Redis connection
//! ```
//!
//! Both channels are bounded, so a slow client slows the snapshot down.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_rdb::{Dialect, FileWriter};
use rkv_records::rdb::Assembler;
use rkv_redis::{RdbContents, RedisData};
use rkv_ring::keyspace::is_created_on_first_use;
use tokio::sync::mpsc;

use crate::Http;
use crate::error::ApiError;
use crate::records::snapshot::Snapshot;

/// Maximum number of pages that wait for the encoder.
const MAX_BUFFERED_PAGES: usize = 4;
/// Maximum size of a chunk of the file.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of attempts to open the snapshot.
const MAX_ATTEMPTS: u32 = 4;
/// The pause before the second attempt. It grows with each, because each holds writes briefly.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Makes the node's Redis listener serve `redis-cli --rdb`. A large key passes through an unnamed
/// file in `spool_dir`.
pub fn serve_rdb_exports(http: &Arc<Http>, spool_dir: PathBuf) {
    let weak = Arc::downgrade(http);
    http.parts
        .redis_handle
        .set_rdb_exporter(move |contents, to| {
            let (http, spool_dir) = (weak.upgrade(), spool_dir.clone());
            Box::pin(async move {
                let http = http.ok_or("TRYAGAIN this node is shutting down")?;
                let result = export(&http, contents, &spool_dir, to).await;
                result.map_err(|error| error.redis_text())
            })
        });
}

struct Export<'a> {
    http: &'a Http,
    data: RedisData,
    /// The number and the keyspace of each database.
    databases: Vec<(u64, String)>,
    spool_dir: &'a Path,
    to: mpsc::Sender<Bytes>,
    /// Whether a part of the file may have been sent, so that it cannot start again.
    has_started: bool,
}

async fn export(
    http: &Http,
    contents: RdbContents,
    spool_dir: &Path,
    to: mpsc::Sender<Bytes>,
) -> Result<(), ApiError> {
    let _permit = http.exports.admit().await?;
    let data = http.parts.redis_handle.data();
    let data = data.ok_or_else(|| ApiError::busy("draining", "this node is shutting down"))?;
    let mut export = Export {
        databases: match contents {
            RdbContents::All => databases(http, &data),
            RdbContents::Functions => Vec::new(),
        },
        http,
        data,
        spool_dir,
        to,
        has_started: false,
    };
    for attempt in 1..MAX_ATTEMPTS {
        match export.attempt().await {
            Err(error) if error.is_transient() && !export.has_started => {
                tokio::time::sleep(RETRY_DELAY * attempt).await;
            }
            result => return result,
        }
    }
    export.attempt().await
}

/// Returns the databases that can have keys. Of those that share a keyspace, it returns the first.
fn databases(http: &Http, data: &RedisData) -> Vec<(u64, String)> {
    let (view, mut databases) = (http.node_core.view(), Vec::<(u64, String)>::new());
    for (number, name) in (0..).zip(data.databases()) {
        let exists = is_created_on_first_use(name) || view.ring().keyspaces.named(name).is_some();
        if exists && databases.iter().all(|(_, earlier)| earlier != name) {
            databases.push((number, name.clone()));
        }
    }
    databases
}

impl Export<'_> {
    async fn attempt(&mut self) -> Result<(), ApiError> {
        let libraries = self.libraries().await?;
        let (sender, mut pages) = mpsc::channel(MAX_BUFFERED_PAGES);
        if self.databases.is_empty() {
            return self.encode(libraries, pages).await;
        }
        let names = Vec::from_iter(self.databases.iter().map(|(_, name)| name.as_str()));
        let snapshot = Snapshot::of(self.http, &names.join(","))?;
        let read = async move { snapshot.export(&sender).await };
        let write = async move {
            // The header arrives once the snapshot is open. Without it, `read` has failed.
            if pages.recv().await.is_none() {
                return Ok(());
            } else if self.libraries().await? != libraries {
                let text = "the function libraries changed while the snapshot was taken";
                return Err(ApiError::busy("snapshot_lost", text));
            }
            self.encode(libraries, pages).await
        };
        // A failure of the encoder makes the read fail too, so it takes precedence.
        let (read, write) = tokio::join!(read, write);
        write.and(read.map_err(ApiError::from))
    }

    async fn libraries(&self) -> Result<Vec<Bytes>, ApiError> {
        let failed =
            |error| ApiError::busy("libraries", format!("failed to read functions: {error}"));
        self.data.libraries().await.map_err(failed)
    }

    async fn encode(
        &mut self,
        libraries: Vec<Bytes>,
        pages: mpsc::Receiver<Bytes>,
    ) -> Result<(), ApiError> {
        self.has_started = true;
        let numbers = Vec::from_iter(self.databases.iter().map(|(number, _)| *number));
        let spool_dir = self.spool_dir.to_owned();
        let assembler = Assembler::new(move || tempfile::tempfile_in(&spool_dir));
        let out = BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(self.to.clone()));
        let write = move || write_file(&libraries, &numbers, pages, assembler, out);
        let result = tokio::task::spawn_blocking(write).await;
        result
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| {
                ApiError::internal("output", format!("failed to write the RDB file: {error}"))
            })
    }
}

/// Encodes the exports of `databases`, which arrive one after the other. If they end early, the
/// file is left without its end.
fn write_file(
    libraries: &[Bytes],
    mut databases: &[u64],
    mut pages: mpsc::Receiver<Bytes>,
    mut assembler: Assembler<File>,
    out: impl Write,
) -> io::Result<()> {
    // This is the format of the Redis version that the node reports.
    let mut file = FileWriter::start(out, Dialect::Redis)?;
    libraries.iter().try_for_each(|code| file.function(code))?;
    while !databases.is_empty() {
        let Some(page) = pages.blocking_recv() else {
            return Ok(());
        };
        for line in page.split_inclusive(|byte| *byte == b'\n') {
            let completed = match line.starts_with(b"{\"next\":") {
                true => assembler.complete(),
                false => assembler.accept(line)?,
            };
            if let Some((key, database)) = completed.zip(databases.first()) {
                key.write(*database, &mut file)?;
            }
            if line == b"{\"next\":null}\n" {
                databases = databases.get(1..).unwrap_or_default();
            }
        }
    }
    file.finish()?.flush()
}

/// Passes written bytes to the connection, and blocks while its channel is full.
struct ChunkSender(mpsc::Sender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let sent = self.0.blocking_send(Bytes::copy_from_slice(chunk));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
