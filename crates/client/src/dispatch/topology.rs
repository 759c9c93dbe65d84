//! Keeps the client's ring up to date and detects when unreachable nodes recover.
//!
//! The client first fetches the ring from the seeds, and later from any member: when a reply
//! carries a newer ring ID, when a node becomes unreachable, and periodically. It asks all members
//! if one of them lacks a quorum ([`survey`](super::survey)). A background task probes unreachable
//! nodes, so that requests do not have to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use rkv_messages::request::{Reply, Request};
use rkv_wire::tcp::ConnectError;
use rkv_wire::transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::calls::{Calls, Response};
use super::connection::Transport;
use super::distance::Distances;
use super::leaders::Leaders;
use super::routing::Routing;
use super::survey::Splits;
use crate::error::Error;

/// Interval of periodic ring refreshes. A recovered member gets traffic again within this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between probes of unreachable nodes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between ring fetches.
const MIN_FETCH_INTERVAL: Duration = Duration::from_millis(50);
/// Appended to the error for a seed that does not speak the peer protocol.
const HINT: &str = "is that a node's listen.peer, and not its Redis port?";
/// Timeout for fetching the ring from one node.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Log filters refer to this module by this name.
const LOG_TARGET: &str = "rkv_client::scout";

/// State shared between a client and its topology refresher.
pub(crate) struct Shared {
    pub(crate) transport: Transport,
    pub(crate) calls: Arc<Calls>,
    pub(crate) routing: ArcSwap<Routing>,
    pub(crate) leaders: Leaders,
    pub(crate) distances: Distances,
    pub(crate) splits: Splits,
    pub(crate) seeds: Vec<String>,
    pub(crate) node_stopped: Arc<AtomicBool>,
}

impl Shared {
    /// Fails if this is an in-process client whose node has stopped permanently.
    pub(crate) fn check_not_stopped(&self) -> Result<(), Error> {
        if self.node_stopped.load(Ordering::Acquire) {
            return Err(Error::Unreachable(
                "this client's node has stopped".to_owned(),
            ));
        }
        Ok(())
    }

    /// Keeps the ring, the distances and the silent nodes up to date. Runs until it is aborted.
    pub(crate) async fn refresh_topology(self: Arc<Shared>) {
        let has_lost_nodes = Notify::new();
        tokio::join!(
            self.refresh_ring(&has_lost_nodes),
            self.probe_lost(&has_lost_nodes),
            self.survey_distances(),
            self.probe_suspects()
        );
    }

    async fn refresh_ring(&self, has_lost_nodes: &Notify) {
        loop {
            tokio::select! {
                () = self.calls.refresh_requested() => {}
                () = sleep(REFRESH_INTERVAL) => {}
            }
            if !self.calls.lost().is_empty() {
                has_lost_nodes.notify_one();
            }
            if !self.refresh().await {
                self.calls.request_refresh();
            }
            sleep(MIN_FETCH_INTERVAL).await;
        }
    }

    /// Fetches the ring. Returns whether that succeeded.
    async fn refresh(&self) -> bool {
        let needs_survey = self.calls.take_survey_request() || self.splits.is_partitioned();
        if needs_survey && self.survey_members().await {
            return true;
        }
        let Some(fetched) = self.fetch_ring().await else {
            return false;
        };
        let may_be_cut_off = fetched.table().lacks_a_quorum();
        if !may_be_cut_off || self.routing.load().is_behind(&fetched.table().ring) {
            self.routing.store(Arc::new(fetched));
        }
        if may_be_cut_off {
            self.survey_members().await;
        }
        true
    }

    /// Probes the unreachable nodes while there are any. A probe can take seconds, so the ring's
    /// refresh must not wait for it.
    async fn probe_lost(&self, has_lost_nodes: &Notify) {
        loop {
            has_lost_nodes.notified().await;
            while !self.calls.lost().is_empty() {
                self.probe().await;
                sleep(PROBE_INTERVAL).await;
            }
        }
    }

    /// Checks whether unreachable nodes have recovered.
    async fn probe(&self) {
        let lost = self.calls.lost();
        let routing = self.routing.load_full();
        let probes = lost.iter().map(|name| {
            let peer = routing.peers().iter().find(|peer| peer.name == *name);
            async move {
                let is_lost = match peer {
                    Some(peer) => match self.transport.connect(&peer.address).await {
                        // A node that is shutting down accepts connections but rejects requests.
                        Ok(identity) => identity.name != *name || self.ring_of(peer).await.is_err(),
                        Err(_) => true,
                    },
                    // No longer a member.
                    None => false,
                };
                self.calls.set_lost(name, is_lost);
            }
        });
        join_all(probes).await;
    }

    /// Returns the first current ring of this cluster, from the members or else from the seeds.
    async fn fetch_ring(&self) -> Option<Routing> {
        let routing = self.routing.load_full();
        for peer in routing.peers() {
            if self.calls.is_lost(&peer.name) {
                continue;
            }
            match self.ring_of(peer).await {
                Ok(fetched) if fetched.table().ring == routing.table().ring => {
                    return Some(fetched);
                }
                Ok(fetched) if !routing.is_same_cluster(fetched.table()) => {}
                Ok(fetched) if routing.is_behind(&fetched.table().ring) => {
                    tracing::debug!(target: LOG_TARGET, epoch = fetched.table().ring.epoch.0, "fetched a newer ring");
                    return Some(fetched);
                }
                // The peer's ring is older.
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, node = %peer.name, %error, "failed to fetch the ring")
                }
            }
        }
        match fetch_from_seeds(&self.transport, &self.calls, &self.seeds).await {
            Ok(fetched) => {
                let is_older = routing.table().ring.supersedes(&fetched.table().ring);
                (!is_older && routing.is_same_cluster(fetched.table())).then_some(fetched)
            }
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, %error, "failed to fetch the ring from the seeds");
                None
            }
        }
    }

    pub(super) async fn ring_of(&self, peer: &Peer) -> Result<Routing, Error> {
        ring_of(&self.transport, &self.calls, peer).await
    }
}

/// Fetches the ring from `peer`.
async fn ring_of(transport: &Transport, calls: &Calls, peer: &Peer) -> Result<Routing, Error> {
    let pending = calls.send(
        transport,
        peer,
        FETCH_TIMEOUT,
        (None, Request::Ring, Bytes::new()),
    );
    match timeout(FETCH_TIMEOUT, pending.response()).await {
        Ok(Response::Reply(_, reply, _)) => match *reply {
            Reply::Ring(table) => Routing::new(transport.restrict(*table, peer)),
            Reply::Refused(refused) => Err((*refused).into()),
            _ => Err(Error::Protocol("the reply is not a ring".to_owned())),
        },
        Ok(_) => Err(Error::Unreachable(format!("{} is unreachable", peer.name))),
        Err(_) => Err(Error::Timeout(FETCH_TIMEOUT)),
    }
}

/// Queries all seeds concurrently and returns the first ring that arrives.
pub(crate) async fn fetch_from_seeds(
    transport: &Transport,
    calls: &Calls,
    seeds: &[String],
) -> Result<Routing, Error> {
    let mut all: FuturesUnordered<_> = seeds
        .iter()
        .map(|seed| async move {
            let met = transport.connect(seed).await.map_err(|error| match error {
                ConnectError::Handshake(error) => Error::TurnedAway(format!("{seed}: {error}")),
                // Not a peer listener; possibly the node's Redis port.
                error @ (ConnectError::Frame(_) | ConnectError::Timeout(_)) => {
                    Error::Unreachable(format!("{seed}: {error}; {HINT}"))
                }
                error => Error::Unreachable(format!("{seed}: {error}")),
            })?;
            let peer = Peer {
                name: met.name,
                address: seed.clone(),
            };
            ring_of(transport, calls, &peer).await
        })
        .collect();
    let mut errors = Vec::new();
    while let Some(fetched) = all.next().await {
        match fetched {
            Ok(routing) => return Ok(routing),
            Err(error) => errors.push(error),
        }
    }
    let is_final = |error: &Error| matches!(error, Error::TurnedAway(_));
    if let Some(at) = errors.iter().position(is_final) {
        return Err(errors.swap_remove(at));
    }
    let texts: Vec<String> = errors
        .into_iter()
        .map(|error| match error {
            Error::Unreachable(text) => text,
            error => error.to_string(),
        })
        .collect();
    Err(Error::Unreachable(texts.join("; ")))
}

/// Retries `meet` until the deadline `until`. Fails immediately if a seed rejects the client.
pub(crate) async fn fetch_from_seeds_until(
    transport: &Transport,
    calls: &Calls,
    seeds: &[String],
    until: Instant,
) -> Result<Routing, Error> {
    let text = format!("no reply in time from {}; {HINT}", seeds.join(", "));
    let mut last = Error::Unreachable(text);
    loop {
        match timeout_at(until, fetch_from_seeds(transport, calls, seeds)).await {
            Ok(Ok(routing)) => return Ok(routing),
            Ok(Err(error @ Error::TurnedAway(_))) => return Err(error),
            Ok(Err(error)) => last = error,
            Err(_) => return Err(last),
        }
        if Instant::now() + PROBE_INTERVAL >= until {
            return Err(last);
        }
        sleep(PROBE_INTERVAL).await;
    }
}
