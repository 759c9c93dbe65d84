//! The background task that records this node's history, copies its peers', and answers their
//! requests for history and slow logs.
//!
//! Messages are JSON in the body of `Message::Telemetry`. Any of them may be lost: the next round
//! requests the same records again.
//!
//! `history` and `slow_log` serve the results.

pub(crate) mod history;
pub(crate) mod slow_log;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::history::archive::{Archive, Coverage, Records};
use self::history::events::Detector;
use self::history::fetch_plan::plan;
use self::history::observe::{Meter, cluster_time_ms, observation};
use self::history::sample::{INTERVAL_MS, Reading, Sample};
use self::slow_log::Entry;
use super::Http;
use super::error::ApiError;

/// The time between observations.
const TICK_MS: u64 = 1_000;
/// The delay of a tick after the full second, so that an early timer does not miss an interval.
const TICK_OFFSET_MS: u64 = 20;
/// The number of rounds after a start that follow each other at every tick. In a rolling restart,
/// the peers that hold the history are about to stop.
const FAST_ROUNDS: usize = 10;
/// Maximum number of received messages that wait for the task.
const MAX_QUEUED_MESSAGES: usize = 256;
/// Timeout for the peers' slow logs.
const SLOW_LOG_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PeerMessage {
    /// Requests the records of `node` that the sender's copy lacks.
    GetHistory {
        node: NodeName,
        #[serde(rename = "copy")]
        covered: Coverage,
    },
    History {
        node: NodeName,
        records: Records,
    },
    GetSlowLog {
        id: u64,
    },
    SlowLog {
        id: u64,
        entries: Vec<Entry>,
    },
}

type SlowLogReplies = mpsc::Sender<(NodeName, Vec<Entry>)>;

/// The state that the task shares with the handlers.
#[derive(Default)]
pub(crate) struct Telemetry {
    pub(crate) archive: Mutex<Archive>,
    next_request_id: AtomicU64,
    /// The pending requests for slow logs, by ID.
    slow_log_requests: Mutex<BTreeMap<u64, SlowLogReplies>>,
}

/// Records the node's history and serves its peers until `stopped` is true.
pub fn run_telemetry(http: Arc<Http>, stopped: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
    // Boxing makes this crate compile the future, instead of the calling crate.
    Box::pin(record_until_stopped(http, stopped))
}

async fn record_until_stopped(http: Arc<Http>, mut stopped: watch::Receiver<bool>) {
    let (sender, mut inbox) = mpsc::channel(MAX_QUEUED_MESSAGES);
    if let Some(peers) = &http.parts.telemetry {
        peers.listen(sender);
    }
    let mut recorder = Recorder::new(&http);
    let mut next_tick = Instant::now();
    let mut stop = pin!(async move { drop(stopped.wait_for(|stop| *stop).await) });
    loop {
        tokio::select! {
            () = &mut stop => return,
            Some((from, body)) = inbox.recv() => recorder.receive(&from, &body),
            () = sleep_until(next_tick) => {
                recorder.tick().await;
                let wait_ms = TICK_MS - cluster_time_ms(&http) % TICK_MS + TICK_OFFSET_MS;
                next_tick = Instant::now() + Duration::from_millis(wait_ms);
            }
        }
    }
}

struct Recorder<'a> {
    http: &'a Http,
    detector: Detector,
    meter: Meter,
    /// The time of the last sample, and the reading behind it.
    last_sample: Option<(u64, Reading)>,
    is_fetch_due: bool,
    /// The number of fetches that had a peer to ask.
    round: usize,
}

impl Recorder<'_> {
    fn new(http: &Http) -> Recorder<'_> {
        Recorder {
            http,
            detector: Detector::new(http.node_core.me().clone()),
            meter: Meter::default(),
            last_sample: None,
            is_fetch_due: false,
            round: 0,
        }
    }

    async fn tick(&mut self) {
        let now_ms = cluster_time_ms(self.http);
        // One tick after the sample, so that the peers have taken theirs.
        if std::mem::take(&mut self.is_fetch_due) || self.round < FAST_ROUNDS {
            self.fetch(now_ms);
        }
        let records = Records {
            events: self.detector.step(now_ms, observation(self.http)),
            samples: Vec::from_iter(self.sample(now_ms).await),
        };
        let mut archive = self.http.telemetry.archive.lock();
        archive.merge(now_ms, self.http.node_core.me(), records);
    }

    /// Takes a sample if a new interval has begun.
    async fn sample(&mut self, now_ms: u64) -> Option<Sample> {
        let at_ms = now_ms - now_ms % INTERVAL_MS;
        let before = self.last_sample.as_ref();
        if before.is_some_and(|(last_ms, _)| *last_ms == at_ms) {
            return None;
        }
        let now = self.meter.read(self.http).await;
        let sample = Sample::between(at_ms, before.map(|(_, reading)| reading), &now);
        (self.last_sample, self.is_fetch_due) = (Some((at_ms, now)), true);
        Some(sample)
    }

    /// Requests the records that this node lacks, including its own from before it started.
    fn fetch(&mut self, now_ms: u64) {
        let view = self.http.node_core.view();
        let (me, members) = (view.me(), &view.ring().members);
        let sources = reachable_peers(self.http);
        let is_wanted =
            |node: &&NodeName| *node == me || sources.contains(node) || !view.is_up(node);
        let nodes = Vec::from_iter(members.keys().filter(is_wanted));
        let mut archive = self.http.telemetry.archive.lock();
        archive.expire(now_ms, |node| node == me || members.contains_key(node));
        for fetch in plan(self.round, &nodes, &Vec::from_iter(&sources)) {
            let (node, covered) = (fetch.node.clone(), archive.coverage(fetch.node));
            send(
                self.http,
                fetch.source,
                &PeerMessage::GetHistory { node, covered },
            );
        }
        self.round = self.round.saturating_add(usize::from(!sources.is_empty()));
    }

    fn receive(&self, from: &NodeName, body: &[u8]) {
        let (http, telemetry) = (self.http, &self.http.telemetry);
        if !http.node_core.view().ring().members.contains_key(from) {
            return;
        }
        // A newer version may send other messages.
        let Ok(message) = serde_json::from_slice(body) else {
            return;
        };
        match message {
            PeerMessage::GetHistory { node, covered } => {
                let records = telemetry.archive.lock().records_outside(&node, covered);
                if records != Records::default() {
                    send(http, from, &PeerMessage::History { node, records });
                }
            }
            PeerMessage::History { node, records } => {
                let now_ms = cluster_time_ms(http);
                telemetry.archive.lock().merge(now_ms, &node, records);
            }
            PeerMessage::GetSlowLog { id } => {
                let entries = slow_log::local_entries(http);
                send(http, from, &PeerMessage::SlowLog { id, entries });
            }
            PeerMessage::SlowLog { id, entries } => {
                if let Some(replies) = telemetry.slow_log_requests.lock().get(&id) {
                    let _ = replies.try_send((from.clone(), entries));
                }
            }
        }
    }
}

/// Returns the other members that are up, have an HTTP listener and support these messages.
fn reachable_peers(http: &Http) -> Vec<NodeName> {
    let (view, peers) = (http.node_core.view(), http.parts.telemetry.as_ref());
    let members = view.ring().members.iter();
    let members = members.filter(|(_, member)| !member.addresses.http.is_empty());
    let others = members
        .map(|(node, _)| node)
        .filter(|node| *node != view.me());
    let answers =
        |node: &&NodeName| view.is_up(node) && peers.is_some_and(|it| it.is_supported_by(node));
    others.filter(answers).cloned().collect()
}

fn send(http: &Http, to: &NodeName, message: &PeerMessage) {
    if let Some(peers) = &http.parts.telemetry
        && let Ok(body) = serde_json::to_vec(message)
    {
        peers.send(to, body.into());
    }
}

/// Returns the slow logs of the peers that reply in time.
pub(crate) async fn collect_slow_logs(
    http: &Http,
) -> Result<BTreeMap<NodeName, Vec<Entry>>, ApiError> {
    let stopping = |_| ApiError::internal("stopping", "the node is stopping");
    let _permit = http.report_permits.acquire().await.map_err(stopping)?;
    let peers = reachable_peers(http);
    let id = http
        .telemetry
        .next_request_id
        .fetch_add(1, Ordering::Relaxed);
    let (sender, mut replies) = mpsc::channel(peers.len().max(1));
    {
        // Earlier requests are removed here, because a cancelled handler cannot remove its own.
        let mut requests = http.telemetry.slow_log_requests.lock();
        requests.retain(|_, replies| !replies.is_closed());
        requests.insert(id, sender);
    }
    for peer in &peers {
        send(http, peer, &PeerMessage::GetSlowLog { id });
    }
    let deadline = Instant::now() + SLOW_LOG_TIMEOUT;
    let mut logs = BTreeMap::new();
    while logs.len() < peers.len()
        && let Ok(Some((node, entries))) = timeout_at(deadline, replies.recv()).await
    {
        logs.insert(node, entries);
    }
    Ok(logs)
}
