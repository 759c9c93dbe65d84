//! The background task that records this node's history, copies its peers', and answers their
//! requests for history, slow logs, the activity of services and the configuration.
//!
//! Messages are JSON in the body of `Message::Telemetry`. Any of them may be lost: the next round
//! requests the same records again.
//!
//! `history`, `slow_log`, `services` and `secrets` serve the results. `peer_requests` queries all
//! peers.

pub(crate) mod history;
mod peer_requests;
pub(crate) mod secrets;
pub(crate) mod services;
pub(crate) mod slow_log;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkv_api::secrets::NodeSecrets;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use self::history::archive::{Archive, Coverage, Records};
use self::history::events::Detector;
use self::history::fetch_plan::plan;
use self::history::observe::{Meter, cluster_time_ms, observation};
use self::history::sample::{INTERVAL_MS, Reading, Sample};
use self::peer_requests::PeerRequests;
use self::services::ServiceActivity;
use self::slow_log::Entry;
use super::Http;
use crate::configuration::{self, ConfigurationReport};
use crate::error::ApiError;

/// The time between observations.
const TICK_MS: u64 = 1_000;
/// The delay of a tick after the full second, so that an early timer does not miss an interval.
const TICK_OFFSET_MS: u64 = 20;
/// The number of rounds after a start that follow each other at every tick. In a rolling restart,
/// the peers that hold the history are about to stop.
const FAST_ROUNDS: usize = 10;
/// Maximum number of received messages that wait for the task.
const MAX_QUEUED_MESSAGES: usize = 256;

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
    GetSecrets {
        id: u64,
    },
    Secrets {
        id: u64,
        secrets: NodeSecrets,
    },
    GetSlowLog {
        id: u64,
    },
    SlowLog {
        id: u64,
        entries: Vec<Entry>,
    },
    GetServices {
        id: u64,
    },
    Services {
        id: u64,
        services: Vec<ServiceActivity>,
    },
    GetConfiguration {
        id: u64,
    },
    Configuration {
        id: u64,
        report: ConfigurationReport,
    },
}

/// The state that the task shares with the handlers.
#[derive(Default)]
pub(crate) struct Telemetry {
    pub(crate) archive: Mutex<Archive>,
    secrets: PeerRequests<NodeSecrets>,
    slow_logs: PeerRequests<Vec<Entry>>,
    services: PeerRequests<Vec<ServiceActivity>>,
    configurations: PeerRequests<ConfigurationReport>,
}

/// Returns the configurations of the peers that reply in time.
pub(crate) async fn peer_configurations(
    http: &Http,
) -> Result<BTreeMap<NodeName, ConfigurationReport>, ApiError> {
    let request = |id| PeerMessage::GetConfiguration { id };
    http.telemetry.configurations.ask_peers(http, request).await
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
            PeerMessage::GetSecrets { id } => {
                let secrets = secrets::local_secrets(http);
                send(http, from, &PeerMessage::Secrets { id, secrets });
            }
            PeerMessage::Secrets { id, secrets } => telemetry.secrets.receive(id, from, secrets),
            PeerMessage::GetSlowLog { id } => {
                let entries = slow_log::local_entries(http);
                send(http, from, &PeerMessage::SlowLog { id, entries });
            }
            PeerMessage::SlowLog { id, entries } => telemetry.slow_logs.receive(id, from, entries),
            PeerMessage::GetServices { id } => {
                let services = services::local_activity(http);
                send(http, from, &PeerMessage::Services { id, services });
            }
            PeerMessage::Services { id, services } => {
                telemetry.services.receive(id, from, services);
            }
            PeerMessage::GetConfiguration { id } => {
                if let Some(report) = configuration::local_report(http) {
                    send(http, from, &PeerMessage::Configuration { id, report });
                }
            }
            PeerMessage::Configuration { id, report } => {
                telemetry.configurations.receive(id, from, report);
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
