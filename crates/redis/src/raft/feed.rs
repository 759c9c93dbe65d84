//! Serves XREAD, XRANGE and XINFO STREAM on the `__changes__` streams; see `WATCHES.md`.
//!
//! Such a request is queued and blocks like any other for a Raft keyspace, but a task on this node
//! executes it. `Query` parses it, `cursor` reads the change log, and `entries` builds the replies.

mod cursor;
mod entries;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{select_all, try_join_all};
use rkv_changes::{KeyFilter, Query};
use rkv_groups::{EncodedRequest, Replies, RequestId};
use rkv_resp::change_feed::Feed;
use rkv_resp::{Protocol, Reply, table};
use rkv_server::Strong;
use rkv_server::raft::{Deadline, RaftCall};
use rkv_server::task;
use rkv_server::watch::{Watch, retention_s};
use tokio::sync::oneshot;

use self::cursor::Cursor;
pub(crate) use self::entries::error_reply;
use super::request::{RequestKind, StrongRequest};
use super::send;
use crate::pipeline::blocking_command::cancellation;
use crate::replies::inbox::ReplyHandle;
use crate::replies::text_of;
use crate::server::Server;

/// Stands for a blocked read of a feed. The Raft groups never assign this ID, and ignore it.
const BLOCKED_READ: RequestId = RequestId(u64::MAX);

/// A connection's control over its blocked read of a feed. Dropping it cancels the read.
#[derive(Default)]
pub(crate) struct FeedRead(Option<oneshot::Sender<()>>);

impl FeedRead {
    /// Starts a request of the kind [`RequestKind::Feed`]. Returns an ID if it blocks.
    pub(crate) fn begin(
        &mut self,
        server: &Arc<Server>,
        handle: ReplyHandle,
        request: StrongRequest,
    ) -> Option<RequestId> {
        let strong = server.config.strong.clone()?;
        let (sender, receiver) = request.waits_ms().map(|_| oneshot::channel()).unzip();
        let task = FeedTask {
            server: server.clone(),
            strong,
            request,
        };
        task::spawn(task.run(handle, receiver));
        self.0 = sender;
        self.0.is_some().then_some(BLOCKED_READ)
    }

    /// Makes the blocked read time out now.
    pub(crate) fn time_out(&mut self) {
        if let Some(sender) = self.0.take() {
            // The read may have completed.
            let _ = sender.send(());
        }
    }

    pub(crate) fn cancel(&mut self) {
        self.0 = None;
    }
}

/// The execution of one request.
struct FeedTask {
    server: Arc<Server>,
    strong: Arc<Strong>,
    request: StrongRequest,
}

impl FeedTask {
    async fn run(self, handle: ReplyHandle, control: Option<oneshot::Receiver<()>>) {
        let times_out = async {
            match control {
                Some(control) => control.await.is_ok(),
                None => std::future::pending().await,
            }
        };
        if matches!(self.request.kind, RequestKind::Feed { is_retained: false }) {
            match self.names_stored_key().await {
                Ok(true) => return self.read_stored_keys(handle, times_out).await,
                Ok(false) => {}
                Err(reply) => return handle.reply(reply),
            }
        }
        let reply = tokio::select! {
            result = self.execute() => result.unwrap_or_else(|error| error),
            times_out = times_out => if times_out { self.timeout_reply() } else { cancellation() },
        };
        handle.reply(reply);
    }

    /// Returns whether an ordinary key has the name of one of the request's feeds.
    async fn names_stored_key(&self) -> Result<bool, Reply> {
        let args = &self.request.commands[0];
        let deadline = Deadline::AtMs(self.server.cluster.until_ms());
        let keys = table::resolve(args)?.layout.keys_of(args);
        let names = keys.into_iter().filter(|it| Feed::parse(it).is_some());
        let exists = Vec::from_iter([Bytes::from("EXISTS")].into_iter().chain(names.cloned()));
        let request = EncodedRequest::of(Protocol::Resp2, None, [&exists].into_iter());
        let call = RaftCall::new(&self.request.keyspace, request, deadline);
        let replies = self.strong.gateway().execute(call).await;
        let replies = replies.map_err(|failure| Reply::error(text_of(&failure)))?;
        // If EXISTS has failed, the command itself reports the cause.
        Ok(Replies::decode(replies).unwrap_or_default().0 != [":0\r\n"])
    }

    /// Executes the request as an ordinary command.
    async fn read_stored_keys(
        mut self,
        handle: ReplyHandle,
        times_out: impl Future<Output = bool>,
    ) {
        self.request.kind = RequestKind::Command;
        if let Some(id) = send::begin(&self.server, vec![(handle, self.request)]) {
            match times_out.await {
                true => self.strong.unblock(id),
                false => self.strong.forget(id),
            }
        }
    }

    /// Returns nil in its encoded form, by which the connection recognises a timeout.
    fn timeout_reply(&self) -> Reply {
        Reply::Written(match self.request.protocol {
            Protocol::Resp2 => "*-1\r\n".into(),
            Protocol::Resp3 => "_\r\n".into(),
        })
    }

    async fn execute(&self) -> Result<Reply, Reply> {
        retention_s(&self.server.node_core, &self.request.keyspace).map_err(error_reply)?;
        match Query::parse(&self.request.commands[0])? {
            Query::Info(feed) => self.cursor(&feed, 0)?.info().await,
            Query::Range {
                feed,
                after,
                through,
                count,
            } => {
                let cursor = self.cursor(&feed, count)?;
                cursor
                    .range(after, through, self.server.buffer_share())
                    .await
            }
            Query::Read { feeds, count } => {
                let mut cursors = Vec::new();
                for (feed, after) in &feeds {
                    let mut cursor = self.cursor(feed, count)?;
                    cursor.seek(*after).await?;
                    cursors.push(cursor);
                }
                let mut entries =
                    read_any(&mut cursors, self.request.waits_ms().unwrap_or(0)).await?;
                for (index, (_, after)) in feeds.iter().enumerate() {
                    // Without an ID, the client would repeat `$` and miss the changes in between.
                    if after.is_none() && entries[index].is_empty() {
                        entries[index].push(cursors[index].start_entry());
                    }
                }
                let streams = feeds.iter().zip(entries).filter(|(_, it)| !it.is_empty());
                let streams = Vec::from_iter(
                    streams.map(|((feed, _), it)| (Reply::Bulk(feed.name()), Reply::Array(it))),
                );
                Ok(match streams.is_empty() {
                    true => self.timeout_reply(),
                    false => Reply::Keyed(streams),
                })
            }
        }
    }

    fn cursor(&self, feed: &Feed, count: usize) -> Result<Cursor<'_>, Reply> {
        let filter = match feed.clone() {
            Feed::Prefix(prefix) => KeyFilter::Prefix(prefix),
            Feed::Key(key) => KeyFilter::Key(key),
        };
        let (node_core, strong) = (self.server.node_core.clone(), self.strong.clone());
        let watch = Watch::new(node_core, strong, &self.request.keyspace, filter);
        Ok(Cursor::new(
            watch.map_err(error_reply)?,
            &self.request,
            count,
        ))
    }
}

/// Returns the entries of each cursor, waiting up to `wait_ms` for one of them to have any.
async fn read_any(cursors: &mut [Cursor<'_>], wait_ms: u64) -> Result<Vec<Vec<Reply>>, Reply> {
    if let [cursor] = cursors {
        return Ok(vec![cursor.read(wait_ms).await?]);
    }
    // All feeds are read first, so that a busy one cannot starve the others.
    let mut all = try_join_all(cursors.iter_mut().map(|it| it.read(0))).await?;
    if wait_ms > 0 && all.iter().all(Vec::is_empty) {
        let reads = cursors.iter_mut().map(|it| Box::pin(it.read(wait_ms)));
        let (entries, index, _) = select_all(reads).await;
        all[index] = entries?;
    }
    Ok(all)
}
