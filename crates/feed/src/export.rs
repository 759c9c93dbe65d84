//! Appends marked entries to the log, and clears their marks on all owners.
//!
//! **Invariant:** a mark is cleared only by a ticket that was issued before the append started.
//! The last replica to receive a write therefore causes a record.
//!
//! **Invariant:** an old entry is logged only as its merge with a majority of its owners.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use rkv_changes::Error;
use rkv_changes::quorum::{Action, Entry};
use rkv_quorum::clock;
use rkv_quorum::object::Version;
use rkv_ring::NodeName;

use crate::layout::Layout;
use crate::log::Log;
use crate::peers::Peers;
use crate::protocol::{Body, Reply, Request, Token};
use crate::quorums::{self, PAGE_BYTES};
use crate::{Fault, Replicas, Ticket};

const INTERVAL_MS: u64 = 100;
/// The age at which the first live owner exports a mark. The others have the write by then.
const FIRST_AGE_MS: u64 = 20;
/// The age at which any owner exports it.
const TAKEOVER_AGE_MS: u64 = 1_500;
/// An age that leaves a mark to the first owner.
const DEFERRED_AGE_MS: u64 = u32::MAX as u64;
/// How long a ticket is kept for another owner. It outlasts an append.
const TICKET_MS: u64 = 15_000;

/// The last export of another owner.
#[derive(Default)]
struct PeerExport {
    ticket: Option<(Token, Ticket)>,
    noted_ms: u64,
    /// Until then it counts as working through a backlog, which this node would only duplicate.
    busy_until_ms: u64,
}

/// The exporter of one node.
pub(crate) struct Exporter {
    replicas: Arc<dyn Replicas>,
    fault: Fault,
    /// By log and owner.
    others: Mutex<BTreeMap<(u32, NodeName), PeerExport>>,
}

impl Exporter {
    pub(crate) fn new(replicas: Arc<dyn Replicas>, fault: Fault) -> Exporter {
        Exporter {
            replicas,
            fault,
            others: Mutex::default(),
        }
    }

    /// Issues a ticket for another owner's append. A duplicated request gets another token.
    pub(crate) fn issue_token(
        &self,
        peers: &Peers,
        by: (u32, NodeName),
        digests: &[(Bytes, u64)],
    ) -> Token {
        let (token, ticket) = (peers.fresh_token(), self.replicas.ticket_for(digests));
        let (mut others, now_ms) = (self.others.lock(), peers.node.now_ms());
        others.retain(|_, it| now_ms < it.noted_ms + TICKET_MS);
        let other = others.entry(by).or_default();
        (other.ticket, other.noted_ms) = (Some((token, ticket)), now_ms);
        token
    }

    /// Clears this node's marks for the entries that another owner has appended to the log, so that
    /// this node does not export them again. `by` is the log's number and that owner.
    ///
    /// `token` identifies the ticket, the list of marks that `issue_token` recorded before the
    /// append. Only the owner's latest ticket is kept, and any other token clears nothing: a newer
    /// ticket may cover changes that this append lacks. A mark also stays if its entry has changed
    /// since the ticket was issued. A mark that stays costs at most a duplicate record.
    ///
    /// `has_more` means that the owner has a backlog. For the next `TAKEOVER_AGE_MS`, this node
    /// then does not take over the partitions of which that node is the first live owner.
    pub(crate) fn clear(&self, by: &(u32, NodeName), token: Token, has_more: bool, now_ms: u64) {
        let ticket = self.others.lock().get_mut(by).and_then(|other| {
            other.busy_until_ms = if has_more {
                now_ms + TAKEOVER_AGE_MS
            } else {
                0
            };
            other.ticket.take_if(|it| it.0 == token)
        });
        if let Some((_, ticket)) = ticket {
            self.replicas.clear(ticket);
        }
    }

    fn min_ages(&self, layout: &Layout, log: u32, now_ms: u64) -> Vec<u64> {
        let (view, others) = (&layout.view, self.others.lock());
        let is_busy = |node: &NodeName| {
            (others.get(&(log, node.clone()))).is_some_and(|it| now_ms < it.busy_until_ms)
        };
        let age = |partition| match layout.owners(partition).find(|it| view.is_up(it)) {
            Some(first) if first == view.me() => FIRST_AGE_MS,
            Some(first) if is_busy(first) => DEFERRED_AGE_MS,
            _ => TAKEOVER_AGE_MS,
        };
        view.ring().partitions.partitions().map(age).collect()
    }

    /// Exports one batch, and returns the pause before the next.
    pub(crate) async fn step(&self, peers: &Peers, log: &Log) -> Result<u64, Error> {
        let node = &*peers.node;
        // The generation must be known before the entries are read.
        let generation = log.state(node, u64::MAX).await?.generation;
        let layout = log.layout(node)?;
        let ages = self.min_ages(&layout, log.number, node.now_ms());
        let export = self.replicas.export(log.keyspace, ages, PAGE_BYTES).await?;
        let (entries, has_more) = (export.entries, export.has_more);
        if !entries.is_empty() {
            let entries = with_deletions(peers, &layout, entries).await?;
            let mut tickets = collect_tickets(peers, &layout, log.number, &export.digests).await;
            let action = Action::Entries {
                generation,
                entries,
            };
            if !log.append(node, action).await?.is_accepted {
                return Ok(1);
            }
            if self.fault.active() == Fault::MarksNotedLate {
                peers.env.sleep(1_000).await;
                tickets = collect_tickets(peers, &layout, log.number, &export.digests).await;
            }
            for (owner, ticket) in tickets {
                let clear = Body::Request(Request::Clear {
                    log: log.number,
                    ticket,
                    has_more,
                });
                peers.send(&owner, layout.view.id(), peers.fresh_token(), clear);
            }
        }
        if !export.ticket.marks.is_empty() {
            self.replicas.clear(export.ticket);
        }
        Ok(if has_more { 1 } else { INTERVAL_MS })
    }
}

/// Merges the old ones among `entries` with their versions on a majority of the owners.
///
/// This replica may have missed a deletion that was logged before a base began. If that tombstone
/// is reaped before the base reaches its key, and this replica is lost before its repair, a restore
/// would have only the deleted value. An entry younger than a quarter of the grace period has no
/// tombstone that can be reaped during a base of up to three quarters.
async fn with_deletions(
    peers: &Peers,
    layout: &Layout,
    entries: Vec<Entry>,
) -> Result<Vec<Entry>, Error> {
    let grace_ms = peers.node.host().vnode_settings().delete_grace_ms;
    let recent = clock::at(peers.node.wall_ms().saturating_sub(grace_ms / 4));
    let is_old = |(_, value): &&Entry| Version::peek(value).is_ok_and(|it| it.newest() < recent);
    let old_keys = Vec::from_iter(entries.iter().filter(is_old).map(|(key, _)| key.clone()));
    if old_keys.is_empty() {
        return Ok(entries);
    }
    let merged = quorums::read(peers, layout.keyspace, old_keys).await?;
    quorums::combine(entries.into_iter().chain(merged), layout.floor)
}

/// Requests a ticket from every other owner of the entries that are about to be appended, and
/// returns the token of each owner that issues one in time. `digests` has the key and the digest of
/// each entry.
///
/// A ticket lists the owner's marks for the entries that it stores with the same digest. Sending
/// the token back after the append has committed clears those marks.
///
/// **Invariant:** this must complete before the append starts. An owner that receives a write after
/// that then keeps its mark, and causes another record. Otherwise a watcher could read the key
/// after its last record, and still miss the write.
///
/// An owner that fails or is slow is left out, so that it cannot stall the export. It keeps its
/// marks, which costs at most duplicate records.
async fn collect_tickets(
    peers: &Peers,
    layout: &Layout,
    log: u32,
    digests: &[(Bytes, u64)],
) -> Vec<(NodeName, Token)> {
    let mut calls = Vec::new();
    for (owner, digests) in layout.by_owner(digests, |it| &it.0) {
        if owner != peers.node.me() {
            let wait_ms = peers.node.coordinator().hedge_ms(owner).max(INTERVAL_MS);
            let call = peers.call(
                owner,
                layout.view.id(),
                Request::Note { log, digests },
                wait_ms,
            );
            calls.push(async move {
                match call.await {
                    Ok(Reply::Noted(token)) => Some((owner.clone(), token)),
                    _ => None,
                }
            });
        }
    }
    join_all(calls).await.into_iter().flatten().collect()
}
