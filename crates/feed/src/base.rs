//! Scans of a whole keyspace: the bases of consumers, and the entries that survive a flush.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_changes::protocol::{LogReply, LogRequest, Op, Output, decode, encode, encode_log_reply};
use rkv_changes::quorum::{self, Action, Append, Batch, Info};
use rkv_changes::{Endpoint, Error, Transport};

use crate::log::Log;
use crate::peers::Peers;
use crate::quorums::{self, PAGE_BYTES};
use crate::{EntryPage, Pending};

/// The time after which a page takes no further partition.
const PAGE_MS: u64 = 300;
const RELOG_INTERVAL_MS: u64 = 250;

/// A transport to a log that serves [`Op::Scan`] from the logged keyspace.
pub(crate) struct LogTransport {
    pub(crate) peers: Weak<Peers>,
    pub(crate) log: Arc<Log>,
}

impl Transport for LogTransport {
    fn call(&self, endpoint: Endpoint, slot: u16, body: Bytes) -> Pending<'_, Bytes> {
        Box::pin(async move {
            let stopped = || Error::Unavailable("the node has stopped".to_owned());
            let peers = self.peers.upgrade().ok_or_else(stopped)?;
            self.log.layout(&peers.node)?;
            if endpoint == Endpoint::Log {
                let mut request: LogRequest = decode(&body)?;
                match std::mem::replace(&mut request.op, Op::Probe) {
                    Op::Scan(cursor) => return base_page(&peers, &self.log, cursor, request).await,
                    Op::Read(read) if read.filter.is_some() => {
                        return Err(Error::Failed(
                            "the records of a quorum keyspace cannot be filtered".to_owned(),
                        ));
                    }
                    _ => {}
                }
            }
            drop(peers);
            self.log.transport.call(endpoint, slot, body).await
        })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        self.log.transport.sleep(ms)
    }

    fn now_ms(&self) -> u64 {
        self.log.transport.now_ms()
    }
}

/// Scans partitions until a page is full.
async fn scan(peers: &Peers, keyspace: u32, from: Bytes) -> Result<EntryPage, Error> {
    let (mut entries, mut next, mut bytes) = (Vec::new(), Some(from), 0);
    let until_ms = peers.node.now_ms() + PAGE_MS;
    while let Some(from) = next.take_if(|_| bytes < PAGE_BYTES && peers.node.now_ms() < until_ms) {
        let page = quorums::scan(peers, keyspace, from).await?;
        bytes += page
            .entries
            .iter()
            .map(|it| it.0.len() + it.1.len())
            .sum::<usize>();
        entries.extend(page.entries);
        next = page.next;
    }
    Ok(EntryPage { entries, next })
}

/// **Invariant:** the position of a page follows the record of every flush that the page reflects.
async fn base_page(
    peers: &Peers,
    log: &Log,
    cursor: Bytes,
    probe: LogRequest,
) -> Result<Bytes, Error> {
    let EntryPage { entries, next } = scan(peers, log.keyspace, cursor).await?;
    let mut state = quorum::state(&*log.transport).await?;
    if log.layout(&peers.node)?.floor > state.floor {
        let action = Action::Progress { complete_ms: None };
        state = log.append(&peers.node, action).await?.state;
    }
    let reply = log.transport.call(Endpoint::Log, 0, encode(&probe)).await?;
    let info = Info {
        floor: state.floor,
        complete_ms: state.complete_ms,
        ..Info::default()
    };
    let output = Output::Entries(Batch { info, entries }.into_items().collect(), next);
    let reply: Result<LogReply, Error> = decode(&reply)?;
    Ok(encode_log_reply(
        &reply.map(|it| LogReply(it.0, output, it.2)),
    ))
}

/// On the log's leader, logs the survivors of the last flush again: a watcher drops all keys at its
/// record, which later writes may precede, and at another writable site a flushed element may have
/// displaced one. Returns the pause until the next call.
pub(crate) async fn relog(peers: &Peers, log: &Log) -> Result<u64, Error> {
    let (node, mut floor, mut cursor) = (&*peers.node, 0, Bytes::new());
    loop {
        let (state, view) = (log.state(node, u64::MAX).await?, log.layout(node)?.view);
        let is_watched = view.ring().keyspaces.0[&log.keyspace]
            .retention_s()
            .is_some();
        let is_needed = is_watched || view.ring().is_shared(log.keyspace);
        if !is_needed || state.relogged_floor >= state.floor || !peers.env.leads(&log.name) {
            return Ok(RELOG_INTERVAL_MS);
        }
        if floor != state.floor {
            (floor, cursor) = (state.floor, Bytes::new());
        }
        let Ok(EntryPage { entries, next }) = scan(peers, log.keyspace, cursor.clone()).await
        else {
            peers.env.sleep(RELOG_INTERVAL_MS).await;
            continue;
        };
        let action = Action::Entries {
            generation: state.generation,
            entries,
        };
        match (log.append(node, action).await?.is_accepted, next) {
            (false, _) => {}
            (true, Some(next)) => cursor = next,
            (true, None) => {
                let action = Action::Relogged;
                quorum::append(&*log.transport, &Append { floor, action }).await?;
                log.state(node, 0).await?;
            }
        }
    }
}
