//! Produces the reply to SYNC: an RDB file, framed as in Redis's diskless replication.
//!
//! ```text
//! $EOF:<mark>\r\n <file> <mark>
//! ```
//!
//! The closing mark follows only a complete file, so a client detects a transfer that has failed.

use std::fmt;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_resp::Reply;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum number of chunks that wait for the client.
const MAX_BUFFERED_CHUNKS: usize = 16;

/// The contents of an RDB file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RdbContents {
    /// All databases and function libraries.
    #[default]
    All,
    /// Only the libraries.
    Functions,
}

/// An export in progress; see [`RedisHandle::set_rdb_exporter`](crate::RedisHandle::set_rdb_exporter).
pub type RdbExport = BoxFuture<'static, Result<(), String>>;

type StartExport = dyn Fn(RdbContents, mpsc::Sender<Bytes>) -> RdbExport + Send + Sync;

/// The function that starts an export.
pub(crate) struct RdbExporter(pub(crate) Box<StartExport>);

impl fmt::Debug for RdbExporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RdbExporter")
    }
}

/// The options that a client has set with REPLCONF.
#[derive(Debug, Default)]
pub(crate) struct SyncOptions {
    /// `capa eof`: the client accepts a file of unknown length.
    pub(crate) accepts_eof_mark: bool,
    /// `rdb-only 1`: the client expects no replication stream after the file.
    pub(crate) is_rdb_only: bool,
    pub(crate) contents: RdbContents,
    /// SYNC has been accepted. The file follows the replies to the earlier requests.
    pub(crate) is_requested: bool,
}

/// A transfer in progress. Dropping it cancels the export.
pub(crate) struct RdbTransfer {
    export: JoinSet<Result<(), String>>,
    chunks: mpsc::Receiver<Bytes>,
    /// 40 random hexadecimal digits.
    mark: String,
    has_started: bool,
}

impl RdbTransfer {
    /// Starts an export. Fails with the error reply.
    pub(crate) fn start(
        exporter: Option<&RdbExporter>,
        runtime: &Handle,
        contents: RdbContents,
    ) -> Result<RdbTransfer, Reply> {
        let exporter = exporter.ok_or(Reply::error(
            "ERR this node exports no data, because listen.http is off",
        ))?;
        let mut mark = [0; 20];
        getrandom::fill(&mut mark).map_err(|error| {
            Reply::error(format!("ERR failed to generate the end mark: {error}"))
        })?;
        let ((sender, chunks), mut export) = (mpsc::channel(MAX_BUFFERED_CHUNKS), JoinSet::new());
        export.spawn_on((exporter.0)(contents, sender), runtime);
        Ok(RdbTransfer {
            export,
            chunks,
            mark: rkv_resp::acl::hex(&mark),
            has_started: false,
        })
    }

    /// Returns the next part of the reply, or `None` at its end. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        if let Some(chunk) = self.chunks.recv().await {
            if std::mem::replace(&mut self.has_started, true) {
                return Some(Reply::Written(chunk));
            }
            let header = format!("$EOF:{}\r\n", self.mark);
            return Some(Reply::Written([header.as_bytes(), &chunk].concat().into()));
        }
        let result = self.export.join_next().await?;
        match result.unwrap_or_else(|error| Err(format!("ERR the export was aborted: {error}"))) {
            Ok(()) => Some(Reply::Written(self.mark.clone().into())),
            Err(error) => {
                tracing::warn!(%error, "failed to send an RDB file; closing the connection");
                (!self.has_started).then(|| Reply::error(error))
            }
        }
    }
}
