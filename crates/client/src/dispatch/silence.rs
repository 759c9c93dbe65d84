//! Finds a node that has stopped replying, long before its connection times out.
//!
//! An overdue request makes its node a suspect if nothing else has arrived from that node either.
//! The client probes the suspect, waits, and then probes a second node, the witness. If only the
//! witness replies, the suspect is silent, and requests avoid it until any data arrives from it.
//!
//! A node that executes a blocking command answers its probe. A pause of the client or a failure of
//! its network delays the witness too. Neither moves traffic.
//!
//! [`detector`] makes the decisions, and this module sends the probes.

mod detector;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rkv_ring::NodeName;
use rkv_wire::transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::topology::Shared;
use detector::SilenceDetector;

/// The silent nodes of one client, and the suspects that await their probe.
#[derive(Default)]
pub(crate) struct Silences {
    detector: Mutex<SilenceDetector>,
    /// A copy of the detector's verdicts, which requests read without the lock.
    silent: ArcSwap<BTreeSet<NodeName>>,
    /// Each suspect with the time that it has to reply. The detector limits their rate.
    suspects: Mutex<Vec<(Peer, Duration)>>,
    wakeup: Notify,
}

impl Silences {
    /// Returns the nodes that requests should avoid.
    pub(crate) fn silent_nodes(&self) -> Guard<Arc<BTreeSet<NodeName>>> {
        self.silent.load()
    }

    /// Records that data has arrived from `node`.
    pub(crate) fn record_data(&self, node: &NodeName) {
        self.update(|detector| detector.record_data(node, Instant::now()));
    }

    /// Records the duration of a request to `node`.
    pub(crate) fn record_round_trip(&self, node: &NodeName, duration: Duration) {
        self.detector.lock().record_round_trip(node, duration);
    }

    /// Forgets a node whose connection has closed or failed. It now counts as unreachable instead.
    pub(crate) fn forget(&self, node: &NodeName) {
        self.update(|detector| detector.forget(node));
    }

    /// Reports that a request has been waiting for `peers` since `sent`. Returns whether they are
    /// all silent.
    pub(crate) fn report_overdue<'a>(
        &self,
        peers: impl Iterator<Item = &'a Peer>,
        sent: Instant,
        now: Instant,
    ) -> bool {
        let mut are_all_silent = true;
        for peer in peers {
            are_all_silent &= self.silent.load().contains(&peer.name);
            let timeout = self.detector.lock().suspect(&peer.name, sent, now);
            if let Some(timeout) = timeout {
                self.suspects.lock().push((peer.clone(), timeout));
                self.wakeup.notify_one();
            }
        }
        are_all_silent
    }

    /// Applies `change`, which returns whether it has changed the set of silent nodes.
    fn update(&self, change: impl FnOnce(&mut SilenceDetector) -> bool) {
        let mut detector = self.detector.lock();
        if change(&mut detector) {
            self.silent.store(Arc::new(detector.silent_nodes()));
        }
    }
}

impl Shared {
    /// Probes the suspects concurrently. Never returns.
    pub(crate) async fn probe_suspects(&self) {
        let silences = &self.calls.silences;
        let mut checks = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = silences.wakeup.notified() => {}
                Some(()) = checks.next() => {}
            }
            let suspects = std::mem::take(&mut *silences.suspects.lock());
            for (suspect, timeout) in suspects {
                checks.push(self.check_suspect(suspect, timeout));
            }
        }
    }

    /// Decides whether `suspect` is silent.
    ///
    /// That verdict requires an unanswered probe, so it always ends: either the reply arrives, or
    /// the connection fails.
    async fn check_suspect(&self, suspect: Peer, timeout: Duration) {
        // The witness comes last, so that a reply which arrived during a pause of this process is
        // read before the verdict.
        let has_witness_replied = async {
            sleep(timeout).await;
            match self.witness_for(&suspect.name) {
                Some(witness) => self.probe_cost(&witness).await.is_some(),
                None => false,
            }
        };
        let is_silent = tokio::select! {
            biased;
            _ = self.probe_cost(&suspect) => false,
            has_replied = has_witness_replied => has_replied,
        };
        let silences = &self.calls.silences;
        silences.update(|detector| detector.conclude(&suspect.name, is_silent));
    }

    fn witness_for(&self, suspect: &NodeName) -> Option<Peer> {
        let routing = self.routing.load();
        let members = routing.peers().iter().zip(&routing.table().nodes);
        let live = members.filter(|(peer, node)| node.up && !self.calls.is_lost(&peer.name));
        let detector = self.calls.silences.detector.lock();
        let witness = detector.choose_witness(suspect, live.map(|(peer, _)| peer));
        witness.cloned()
    }
}
