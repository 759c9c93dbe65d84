//! Assembles the feed of one node: serves its peers, and runs the jobs of each log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::{BoxFuture, abortable, join, join_all, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use parking_lot::Mutex;
use rkv_changes::quorum::Entry;
use rkv_changes::{Error, Transport};
use rkv_kv::NodeCore;
use rkv_ring::change_log::ChangeLogChange;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::plan::AdminError;
use rkv_ring::quorum_log::QuorumChange;
use rkv_ring::{NodeName, Ring, RingId};

use crate::base::{self, LogTransport};
use crate::export::Exporter;
use crate::log::Log;
use crate::peers::{Incoming, Peers};
use crate::protocol::{Body, Origin, Reply, Request};
use crate::sites::base_request;
use crate::{Cluster, EntryPage, Environment, Fault, Pending, Replicas, progress, quorums, reaped};

/// The interval at which the ring is checked for logs, and the pause after an error.
const REVIEW_INTERVAL_MS: u64 = 250;
const STATE_INTERVAL_MS: u64 = 1_000;
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// How long a node may take to route by a ring that it has requested.
const ADOPTION_TIMEOUT_MS: u64 = 5_000;

/// One node's part in the change logs of all quorum keyspaces. Its operations need [`Feed::run`].
pub struct Feed {
    peers: Arc<Peers>,
    replicas: Arc<dyn Replicas>,
    exporter: Exporter,
    /// By logged keyspace.
    logs: Mutex<BTreeMap<u32, Arc<Log>>>,
    requests: Mutex<Option<mpsc::Receiver<Incoming>>>,
    fault: Fault,
}

impl Feed {
    /// Creates the feed of one boot.
    pub fn new(
        node: Arc<NodeCore>,
        replicas: Arc<dyn Replicas>,
        env: Arc<dyn Environment>,
        fault: Fault,
    ) -> Arc<Feed> {
        let (peers, requests) = Peers::new(node, env);
        Arc::new(Feed {
            peers: Arc::new(peers),
            exporter: Exporter::new(replicas.clone(), fault),
            replicas,
            logs: Mutex::default(),
            requests: Mutex::new(Some(requests)),
            fault,
        })
    }

    /// Handles the body of a `Message::Feed`: queues a request, or completes a call.
    pub fn receive(&self, from: &NodeName, body: Bytes) {
        self.peers.receive(from, &body);
    }

    /// Serves requests and maintains the logs, until it is dropped. Panics on a second call.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let requests = self.requests.lock().take().expect("a feed runs once");
        Box::pin(async move {
            let feed = &*self;
            let serve = |(from, ring, id, request): Incoming| async move {
                let reply = feed.serve(from.clone(), ring, request).await;
                if !matches!(reply, Ok(Reply::Cleared)) {
                    (feed.peers).send(&from, feed.node().view().id(), id, Body::Reply(reply));
                }
            };
            let serving = requests
                .for_each_concurrent(MAX_CONCURRENT_REQUESTS, serve)
                .boxed();
            join(serving, feed.supervise()).await;
        })
    }

    fn log_of(&self, keyspace: u32) -> Result<Arc<Log>, Error> {
        let mut logs = self.logs.lock();
        let view = self.node().view();
        logs.retain(|_, log| log.is_in(view.ring()));
        if let Some(log) = logs.get(&keyspace) {
            return Ok(log.clone());
        }
        let log = Arc::new(Log::open(&self.peers, view.ring(), keyspace).ok_or(Error::Disabled)?);
        logs.insert(keyspace, log.clone());
        Ok(log)
    }

    /// Starts and stops the jobs of the logs, and passes their limits to the replicas.
    async fn supervise(&self) {
        let (mut jobs, mut running) = (FuturesUnordered::new(), BTreeMap::new());
        let mut last_limits = BTreeMap::new();
        loop {
            let ring = self.node().view().ring().clone();
            for (keyspace, _) in ring.keyspaces.logs() {
                if !running.contains_key(&keyspace)
                    && let Ok(log) = self.log_of(keyspace)
                {
                    let (job, handle) = abortable(self.maintain(log.clone()));
                    jobs.push(job);
                    running.insert(keyspace, (log, handle));
                }
            }
            let mut limits = BTreeMap::new();
            running.retain(|_, (log, handle)| {
                if log.is_in(&ring) {
                    limits.insert(log.number, log.limits(&self.peers, &ring, self.fault));
                } else {
                    handle.abort();
                }
                !handle.is_aborted()
            });
            if limits != last_limits {
                self.replicas.set_limits(limits.clone());
                last_limits = limits;
            }
            let pause = self.env().sleep(REVIEW_INTERVAL_MS);
            match jobs.is_empty() {
                true => pause.await,
                false => drop(select(jobs.next(), pause).await),
            }
        }
    }

    async fn maintain(&self, log: Arc<Log>) {
        let (peers, log) = (&*self.peers, &*log);
        let mut jobs = vec![
            self.repeat(log, || {
                log.state(&peers.node, 0)
                    .map_ok(|_| STATE_INTERVAL_MS)
                    .boxed()
            }),
            self.repeat(log, || self.exporter.step(peers, log).boxed()),
            self.repeat(log, || progress::lead(peers, log).boxed()),
            self.repeat(log, || base_request::forward(self, log.keyspace).boxed()),
        ];
        if self.fault.active() != Fault::SurvivorsNotLogged {
            jobs.push(self.repeat(log, || base::relog(peers, log).boxed()));
        }
        join_all(jobs).await;
    }

    /// Repeats a job after the pause that it returns. A lasting failure shows as the log's lag.
    fn repeat<'a>(
        &'a self,
        log: &'a Log,
        job: impl Fn() -> Pending<'a, u64> + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                let pause_ms = job().await.unwrap_or_else(|error| {
                    tracing::debug!(log = log.name, %error, "a job of a change log failed; retrying");
                    REVIEW_INTERVAL_MS
                });
                self.env().sleep(pause_ms).await;
            }
        })
    }

    async fn serve(&self, from: NodeName, ring: RingId, request: Request) -> Result<Reply, Error> {
        let (view, now_ms) = (self.node().view(), self.node().now_ms());
        let (mut page, mut failed) = (EntryPage::default(), Vec::new());
        match request {
            Request::Note { log, digests } => {
                let token = self
                    .exporter
                    .issue_token(&self.peers, (log, from), &digests);
                // An append to a former log must not clear the marks of its successor.
                let is_current = self
                    .node()
                    .view()
                    .ring()
                    .keyspaces
                    .logs()
                    .any(|it| it.1.0 == log);
                return is_current
                    .then_some(Reply::Noted(token))
                    .ok_or(Error::Disabled);
            }
            Request::Clear {
                log,
                ticket,
                has_more,
            } => {
                self.exporter.clear(&(log, from), ticket, has_more, now_ms);
                return Ok(Reply::Cleared);
            }
            _ if ring != view.id() => {
                return Err(Error::Unavailable(format!(
                    "{} has another ring",
                    view.me()
                )));
            }
            Request::Backlog { keyspace } => {
                return Ok(Reply::Backlog(self.replicas.backlog(keyspace)));
            }
            Request::Prove { since } => {
                let boot = self.peers.boot();
                let since = since.filter(|it| it.0 == boot).unwrap_or((boot, now_ms));
                let is_complete = self.replicas.prove(ring, since.1).is_ok();
                return Ok(Reply::Proof { since, is_complete });
            }
            Request::Reaped { keyspace } => {
                let unix_ms = reaped::on_this_node(&self.peers, &*self.log_of(keyspace)?).await?;
                return Ok(Reply::Reaped { unix_ms });
            }
            Request::Scan { keyspace, from } => {
                page = self.replicas.scan(ring, keyspace, from).await?
            }
            Request::Read { keys } => {
                (page.entries, failed) = self.replicas.read(ring, keys).await?
            }
            Request::Merge {
                keyspace,
                origin,
                entries,
                missing,
            } => {
                (self.replicas.prepare_merge(&entries, !missing.is_empty())).await?;
                if !self.admits(view.ring(), keyspace, origin).await? {
                    return Err(Error::Unavailable(format!(
                        "{} has rejected outdated entries",
                        view.me()
                    )));
                }
                let horizon_ms = self.guarded_ms(view.ring(), keyspace, origin).await?;
                let merge = (self.replicas).merge_unless_reaped(ring, entries, missing, horizon_ms);
                failed = merge.await?;
            }
        }
        Ok(Reply::Entries { page, failed })
    }

    /// Returns the Unix time before which missing entries may be ones that were deleted. A
    /// read-only standby accepts whatever its primary has.
    async fn guarded_ms(&self, ring: &Ring, keyspace: u32, origin: Origin) -> Result<u64, Error> {
        let is_writable = !ring.is_read_only() || ring.is_shared(keyspace);
        if !is_writable
            || !matches!(origin, Origin::Follower { .. })
            || self.fault() == Fault::ReapedEntriesAccepted
        {
            return Ok(0);
        }
        let log = self.log_of(keyspace)?;
        Ok(log.state(self.node(), u64::MAX).await?.horizon_ms)
    }

    /// **Invariant:** no entry is merged after a tombstone that replaces it can have been reaped.
    /// Nothing is reaped while a keyspace is staged, and a reaping proof outlasts both a request
    /// and the age of the state that is used here.
    async fn admits(&self, ring: &Ring, keyspace: u32, origin: Origin) -> Result<bool, Error> {
        Ok(match origin {
            Origin::Staging => ring.keyspaces.staged().any(|it| it.0 == keyspace),
            Origin::WriteBack { until_ms } => self.node().host().wall_ms() <= until_ms,
            Origin::Follower { .. } if ring.change_log.quorum.link(keyspace).is_none() => false,
            Origin::Follower { revision } => {
                let (log, max_ms) = (self.log_of(keyspace)?, self.peers.max_request_age_ms() / 2);
                let until_ms = self.node().now_ms() + max_ms;
                let state = log.state(self.node(), max_ms).await?;
                revision >= state.horizon_revision && self.node().now_ms() <= until_ms
            }
        })
    }
}

impl Cluster for Feed {
    fn node(&self) -> &Arc<NodeCore> {
        &self.peers.node
    }

    fn env(&self) -> &Arc<dyn Environment> {
        &self.peers.env
    }

    fn fault(&self) -> Fault {
        self.fault.active()
    }

    fn log(&self, keyspace: u32) -> Result<Arc<dyn Transport>, Error> {
        let (peers, log) = (Arc::downgrade(&self.peers), self.log_of(keyspace)?);
        Ok(Arc::new(LogTransport { peers, log }))
    }

    fn change_ring(&self, change: QuorumChange) -> Pending<'_, ()> {
        Box::pin(async move {
            let (node, (sender, reply)) = (self.node(), oneshot::channel());
            let request = AdminRequest::ChangeLog(ChangeLogChange::Quorum(Box::new(change)));
            node.admin(request, Box::new(move |result| drop(sender.send(result))));
            let ring = match reply.await {
                Ok(Ok(AdminReply::Done { ring })) => ring,
                Ok(Err(error)) if error != AdminError::NoMajority => {
                    return Err(Error::Failed(error.message()));
                }
                _ => return Err(Error::Unavailable(AdminError::NoMajority.message())),
            };
            let until_ms = node.now_ms() + ADOPTION_TIMEOUT_MS;
            while ring.supersedes(&node.view().id()) {
                if node.now_ms() > until_ms {
                    return Err(Error::Unavailable(
                        "this node lacks the new ring".to_owned(),
                    ));
                }
                self.env().sleep(10).await;
            }
            Ok(())
        })
    }

    fn scan(&self, keyspace: u32, from: Bytes) -> Pending<'_, EntryPage> {
        quorums::scan(&self.peers, keyspace, from).boxed()
    }

    fn read(&self, keyspace: u32, keys: Vec<Bytes>) -> Pending<'_, Vec<Entry>> {
        quorums::read(&self.peers, keyspace, keys).boxed()
    }

    fn merge(&self, keyspace: u32, entries: Vec<Entry>, revision: Option<u64>) -> Pending<'_, ()> {
        let origin = revision.map_or(Origin::Staging, |revision| Origin::Follower { revision });
        quorums::merge(&self.peers, keyspace, entries, origin).boxed()
    }

    fn await_exported(&self, keyspace: u32) -> Pending<'_, ()> {
        Box::pin(
            async move { progress::await_exported(&self.peers, &*self.log_of(keyspace)?).await },
        )
    }

    fn prove(&self) -> Pending<'_, ()> {
        progress::prove(&self.peers).boxed()
    }

    fn reaped_ms(&self, keyspace: u32) -> Pending<'_, u64> {
        reaped::on_all_members(&self.peers, keyspace).boxed()
    }
}

#[cfg(test)]
mod tests;
