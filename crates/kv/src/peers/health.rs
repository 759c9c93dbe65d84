//! Raises alarms about this node's relation to its peers: clock drift, broken links and loss of
//! majority.
//!
//! Gossip also spreads liveness indirectly, so a member can be up although this node cannot connect
//! to it. Such a link counts as cut once connection attempts have failed for a while without any
//! success, or once [probes](super::round_trips) get no reply.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::alarm::{AlarmKind, apart};
use rkv_messages::message::NodeHealth;
use rkv_ring::claimant::is_majority;
use rkv_ring::{NodeName, Status};
use rkv_vnode::{Host, View};

use super::round_trips::RoundTrips;

/// Interval between health checks.
const CHECK_INTERVAL_MS: u64 = 250;
/// How long a condition must last before it raises an alarm. This filters out startups and short
/// pauses.
const ALARM_DELAY_MS: u64 = 2_000;
/// Maximum interval between connection attempts to a node. An older failure no longer shows that
/// the link is cut.
const MAX_REDIAL_MS: u64 = 8_000;
/// Minimum interval between log lines for one cause, even if it flaps.
const LOG_INTERVAL_MS: u64 = 60_000;

/// The observed state of the peers, and the alarms that have been logged.
#[derive(Debug, Default)]
pub(super) struct HealthMonitor {
    began_ms: Option<u64>,
    checked_ms: u64,
    /// Members that appear to be down, and since when.
    gone: BTreeMap<NodeName, u64>,
    /// Nodes to which connections fail.
    failing: BTreeMap<NodeName, Failing>,
    round_trips: RoundTrips,
    /// The time at which the majority was lost.
    alone_since_ms: Option<u64>,
    logged: BTreeMap<AlarmKind, Logged>,
}

/// The first and last of a series of consecutive connection failures.
#[derive(Debug, Clone, Copy)]
struct Failing {
    first_ms: u64,
    last_ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    is_raised: bool,
    at_ms: u64,
}

/// The offset of this node's clock from its peers', and whether it is within the limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    pub(super) ahead_ms: i64,
    pub(super) fits: bool,
}

/// A cause with its description and remedy, or `None` if the condition is absent.
type Finding = (AlarmKind, Option<(String, &'static str)>);

impl HealthMonitor {
    /// Records that a connection to `node` was lost or could not be established.
    pub(super) fn failed(&mut self, node: &NodeName, now_ms: u64) {
        let new = Failing {
            first_ms: now_ms,
            last_ms: now_ms,
        };
        let failing = self.failing.entry(node.clone()).or_insert(new);
        match now_ms.saturating_sub(failing.last_ms) > MAX_REDIAL_MS {
            true => *failing = new,
            false => failing.last_ms = now_ms,
        }
    }

    pub(super) fn connected(&mut self, node: &NodeName) {
        self.failing.remove(node);
    }

    pub(super) fn is_due(&mut self, now_ms: u64) -> bool {
        let is_due =
            self.began_ms.is_none() || now_ms.saturating_sub(self.checked_ms) >= CHECK_INTERVAL_MS;
        if is_due {
            self.began_ms.get_or_insert(now_ms);
            self.checked_ms = now_ms;
        }
        is_due
    }

    pub(super) fn round_trips(&mut self) -> &mut RoundTrips {
        &mut self.round_trips
    }

    /// Reports the node's health to `host`, and raises and clears its alarms. Returns the warnings
    /// to log.
    pub(super) fn update_alarms(
        &mut self,
        host: &Host,
        clocks: Clocks,
        now_ms: u64,
    ) -> Vec<String> {
        let (health, findings) = self.check(&host.view(), clocks, now_ms);
        host.status().set_health(health);
        let mut lines = Vec::new();
        for (cause, alarm) in findings {
            let should_log = self.should_log(cause, alarm.is_some(), now_ms);
            match alarm {
                Some((description, remedy)) => {
                    if should_log {
                        lines.push(format!("{description}; {remedy}"));
                    }
                    host.alarms().raise(cause, description, remedy);
                }
                None => {
                    host.alarms().clear(cause);
                    if should_log {
                        lines.push(cleared_message(cause).to_owned());
                    }
                }
            }
        }
        lines
    }

    /// Returns the live members whose link is cut, with the time of the first failure.
    fn cut(&self, view: &View, now_ms: u64) -> BTreeMap<NodeName, u64> {
        let is_cut = |failing: &Failing| {
            now_ms.saturating_sub(failing.last_ms) <= MAX_REDIAL_MS
                && failing.last_ms.saturating_sub(failing.first_ms) >= ALARM_DELAY_MS
        };
        let cut = self.failing.iter().filter(|(_, failing)| is_cut(failing));
        let cut = cut.map(|(node, failing)| (node.clone(), failing.first_ms));
        let silent = self.round_trips.silent(view);
        let silent = silent.map(|(node, for_ms)| (node.clone(), now_ms.saturating_sub(for_ms)));
        silent.chain(cut).collect()
    }

    /// Checks the peers in `view`. Returns the node health and one finding per cause.
    fn check(&mut self, view: &View, clocks: Clocks, now_ms: u64) -> (NodeHealth, Vec<Finding>) {
        self.gone
            .retain(|node, _| !view.is_up(node) && view.ring().members.contains_key(node));
        for node in view.peers().filter(|node| !view.is_up(node)) {
            self.gone.entry(node.clone()).or_insert(now_ms);
        }
        // Links are tracked only for live members. Tracking restarts when a member is up again.
        self.failing.retain(|node, _| view.is_up(node));
        let cut = self.cut(view, now_ms);
        // Gossip alone does not make a member reachable again.
        let unreached = self.round_trips.unreached();
        let mut missing: BTreeMap<NodeName, u64> = unreached
            .map(|(node, for_ms)| (node.clone(), now_ms.saturating_sub(for_ms)))
            .collect();
        missing.extend(self.gone.clone().into_iter().chain(cut.clone()));
        let findings = vec![
            (
                AlarmKind::NoMajority,
                self.no_majority(view, &missing, now_ms),
            ),
            (AlarmKind::CutLinks, cut_links(&cut)),
            (AlarmKind::ClockOff, clock_off(clocks)),
        ];
        let health = NodeHealth {
            wall_ms: 0,
            up_ms: now_ms.saturating_sub(self.began_ms.unwrap_or(now_ms)),
            disk: None,
            certificate_expiry_s: None,
            clock_ahead_ms: clocks.ahead_ms,
            missing_ms: missing
                .into_iter()
                .map(|(node, since_ms)| (node, now_ms.saturating_sub(since_ms)))
                .collect(),
        };
        (health, findings)
    }

    fn no_majority(
        &mut self,
        view: &View,
        missing: &BTreeMap<NodeName, u64>,
        now_ms: u64,
    ) -> Option<(String, &'static str)> {
        let ring = view.ring();
        let status = ring.members.get(view.me()).map(|member| member.status);
        let voters: Vec<&NodeName> = ring.electorate().collect();
        let reachable = voters.iter().copied();
        let reachable = reachable.filter(|node| view.is_up(node) && !missing.contains_key(*node));
        let reachable = BTreeSet::from_iter(reachable.cloned());
        if is_majority(ring, &reachable) || !status.is_some_and(Status::votes) {
            self.alone_since_ms = None;
            return None;
        }
        let since_ms = *self.alone_since_ms.get_or_insert(now_ms);
        (now_ms.saturating_sub(since_ms) >= ALARM_DELAY_MS).then(|| {
            let (count, all) = (reachable.len(), voters.len());
            let mut description =
                format!("no majority: {count} of {all} members reachable, including itself");
            if 2 * count == all {
                description += ", but not the claimant, which breaks a tie";
            }
            let remedy = "start the others, or fix the network to them; if they are lost or wait \
                to rejoin: rkv cluster recover --without NODE...";
            (description, remedy)
        })
    }

    /// Returns whether to log that an alarm was raised or cleared, and records the line if so.
    fn should_log(&mut self, cause: AlarmKind, is_raised: bool, now_ms: u64) -> bool {
        let should_log = match self.logged.get(&cause) {
            None => is_raised,
            Some(last) => {
                last.is_raised != is_raised && now_ms.saturating_sub(last.at_ms) >= LOG_INTERVAL_MS
            }
        };
        if should_log {
            let at_ms = now_ms;
            self.logged.insert(cause, Logged { is_raised, at_ms });
        }
        should_log
    }
}

fn cut_links(cut: &BTreeMap<NodeName, u64>) -> Option<(String, &'static str)> {
    let nodes: Vec<&str> = cut.keys().map(NodeName::as_str).collect();
    (!nodes.is_empty()).then(|| {
        let description = format!(
            "no connection to {}, although gossip reports it up",
            nodes.join(", ")
        );
        (
            description,
            "fix the network between them: check routes and firewalls (TCP, listen.peer), unless \
             `rkv status` on that node shows a rejected connection",
        )
    })
}

fn clock_off(clocks: Clocks) -> Option<(String, &'static str)> {
    (!clocks.fits).then(|| {
        let description = format!("its clock is {} its peers'", apart(clocks.ahead_ms));
        (description, "set its clock and keep it synchronised (NTP)")
    })
}

/// Returns the log line for a cleared alarm.
fn cleared_message(cause: AlarmKind) -> &'static str {
    match cause {
        AlarmKind::NoMajority => "a majority of the members is reachable again",
        AlarmKind::CutLinks => "all live members are connected again",
        _ => "this node's clock agrees with its peers' again",
    }
}

#[cfg(test)]
mod tests;
