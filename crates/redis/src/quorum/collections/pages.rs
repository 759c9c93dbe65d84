//! Reads collections in pages, within the node's memory budget.
//!
//! A read needs one of a fixed number of permits while it has a large page in memory, and waits its
//! turn for each page. Whatever it keeps between pages counts against the buffers of the
//! connections. If those are full it fails, because reads that waited for each other's memory could
//! deadlock.
//!
//! Invariant: a reply never mixes the elements from before and after the deletion of a collection.
//! The command starts again instead.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use rkv_kv::KvError;
use rkv_kv::collections::{KeyRead, KeyType};
use rkv_quorum::object::Collection;
use rkv_resp::Reply;
use rkv_server::task;
use tokio::sync::SemaphorePermit;

use super::Command;
use super::state::WRONG_TYPE;
use crate::quorum::request;
use crate::replies::failed;
use crate::replies::inbox::{OpResult, ReplyHandle};
use crate::server::buffers::{BUFFERS_FULL, BufferShare};
use crate::server::scope::Scope;

/// The number of elements in a page that needs no permit.
pub(crate) const SMALL_PAGE_ELEMENTS: u32 = 128;
/// The number of elements in a full page.
pub(crate) const PAGE_ELEMENTS: u32 = 4_096;
/// Maximum number of times that a command starts again.
const MAX_RESTARTS: usize = 4;

const NO_PERMIT: &str = "BUSY this node is reading too many large collections; try again";
const REPLACED: &str = "TRYAGAIN the collection was replaced repeatedly during the read";

/// The reason why a read has stopped.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The key has this type instead of the expected one.
    WrongType(KeyType),
    /// A collection was deleted, was replaced or has expired since its first page.
    Replaced,
    /// Any other failure, with its reply.
    Failed(Reply),
}

impl From<KvError> for ReadError {
    fn from(error: KvError) -> ReadError {
        ReadError::Failed(failed(&error))
    }
}

/// The result of one attempt at a command.
pub(crate) type ReadResult<T = OpResult> = Result<T, ReadError>;

/// Runs a command, of which `attempt` makes one attempt, and replies. A command that does not have
/// to wait needs no task.
pub(crate) fn start(
    scope: Arc<Scope>,
    command: Command,
    handle: ReplyHandle,
    attempt: impl for<'a> Fn(&'a Scope, &'a Command) -> BoxFuture<'a, ReadResult> + Send + 'static,
) {
    let mut run = Box::pin(async move {
        for _ in 0..=MAX_RESTARTS {
            let result = attempt(&scope, &command);
            match result.await {
                Ok(result) => return handle.complete(result),
                Err(ReadError::WrongType(_)) => return handle.reply(Reply::error(WRONG_TYPE)),
                Err(ReadError::Failed(reply)) => return handle.reply(reply),
                Err(ReadError::Replaced) => {}
            }
        }
        handle.reply(Reply::error(REPLACED));
    });
    if (&mut run).now_or_never().is_none() {
        task::spawn(run);
    }
}

/// Raises `share` to `bytes`. Fails if the budget has no room for that.
pub(crate) fn reserve(share: &mut BufferShare, bytes: usize) -> ReadResult<()> {
    if share.try_grow(bytes) {
        return Ok(());
    }
    Err(ReadError::Failed(match share.max_bytes() {
        max_bytes if bytes > max_bytes => Reply::error(format!(
            "ERR the reply needs more than {max_bytes} bytes, the most that \
             limits.memory_budget_bytes allows; read the collection in pages with HSCAN, SSCAN or \
             ZSCAN"
        )),
        _ => Reply::error(BUFFERS_FULL),
    }))
}

/// Waits for the permit to hold a large page. Fails after the request timeout. A command must not
/// wait for a permit while it has one.
pub(crate) async fn permit(scope: &Scope) -> ReadResult<SemaphorePermit<'_>> {
    let timeout = Duration::from_millis(scope.keyspace.defaults.timeout_ms);
    match tokio::time::timeout(timeout, scope.page_permits.acquire()).await {
        Ok(Ok(permit)) => Ok(permit),
        _ => Err(ReadError::Failed(Reply::error(NO_PERMIT))),
    }
}

/// The elements in a range of name hashes.
#[derive(Default)]
pub(crate) struct Page<'a> {
    /// The names and values.
    pub(crate) elements: Vec<(Bytes, Bytes)>,
    /// The start of the range.
    pub(crate) from: u64,
    /// The start of the next page, or `None` if this is the last.
    pub(crate) next: Option<u64>,
    permit: Option<SemaphorePermit<'a>>,
}

/// The reads of one collection by one command.
pub(crate) struct Pages<'a> {
    scope: &'a Scope,
    key: &'a [u8],
    collection_type: Collection,
    has_values: bool,
    /// The time of the collection's version in the first read.
    version: Option<u64>,
    /// The start of the page that [`Pages::next`] returns.
    cursor: Option<u64>,
}

impl<'a> Pages<'a> {
    /// Unless `has_values` is set, the pages have empty values.
    pub(crate) fn new(
        scope: &'a Scope,
        key: &'a [u8],
        collection_type: Collection,
        has_values: bool,
    ) -> Pages<'a> {
        Pages {
            scope,
            key,
            collection_type,
            has_values,
            version: None,
            cursor: Some(0),
        }
    }

    /// Returns the next page of a pass over all elements. Drop it before calling this again.
    pub(crate) async fn next(&mut self) -> ReadResult<Option<Page<'a>>> {
        let Some(from) = self.cursor else {
            return Ok(None);
        };
        let is_first_page = self.version.is_none();
        let permit = if is_first_page {
            // A small collection never waits for large ones.
            self.scope.page_permits.try_acquire().ok()
        } else {
            tokio::task::yield_now().await;
            Some(permit(self.scope).await?)
        };
        let limit = match permit {
            Some(_) => PAGE_ELEMENTS,
            None => SMALL_PAGE_ELEMENTS,
        };
        let mut page = self.read(from, limit).await?;
        (page.permit, self.cursor) = (permit, page.next);
        Ok(Some(page))
    }

    /// Reads about `limit` elements, starting at the name hash `from`. Beyond
    /// [`SMALL_PAGE_ELEMENTS`], the caller must have a permit.
    pub(crate) async fn read(&mut self, from: u64, limit: u32) -> ReadResult<Page<'a>> {
        let (reader, keyspace) = (
            self.scope.node_core.collection_reader(),
            &self.scope.keyspace,
        );
        let (key, page) = (self.key, (self.collection_type, from, limit));
        let read = request(|done| reader.read_page(keyspace, key, page, self.has_values, done));
        let read = read.await?;
        if self.check(&read)? {
            return Ok(Page {
                elements: read.parts,
                from,
                next: read.next,
                permit: None,
            });
        }
        match request(|done| reader.key_type(keyspace, key, read.head.as_ref(), done)).await? {
            KeyType::Nothing => Ok(Page::default()),
            KeyType::Collection(it) if it == self.collection_type => Err(ReadError::Replaced),
            other => Err(ReadError::WrongType(other)),
        }
    }

    /// Returns the elements with these names that exist.
    pub(crate) async fn look_up(&mut self, names: Vec<Bytes>) -> ReadResult<Vec<(Bytes, Bytes)>> {
        let (reader, keyspace) = (
            self.scope.node_core.collection_reader(),
            &self.scope.keyspace,
        );
        let named = (self.collection_type, names);
        let read = request(|done| reader.read_named(keyspace, self.key, named, done)).await?;
        self.check(&read)?;
        match read.what {
            KeyType::Nothing => Ok(Vec::new()),
            KeyType::Collection(it) if it == self.collection_type => Ok(read.parts),
            other => Err(ReadError::WrongType(other)),
        }
    }

    /// Returns whether `read` has found a collection of the expected type. Fails if an earlier read
    /// has found one that no longer exists.
    fn check(&mut self, read: &KeyRead) -> ReadResult<bool> {
        let wall_ms = self.scope.node_core.wall_ms();
        let record = read
            .head
            .as_ref()
            .map(|it| *it.version())
            .unwrap_or_default();
        let current = record.collection_at(wall_ms);
        match (
            self.version,
            current.filter(|it| it.of == self.collection_type),
        ) {
            (None, current) => self.version = current.map(|it| it.time),
            // Writes raise the version, and replicas can have different watermarks below it.
            (Some(first), Some(_)) if record.buries(wall_ms) < first => {}
            (Some(_), _) => return Err(ReadError::Replaced),
        }
        Ok(self.version.is_some())
    }
}
