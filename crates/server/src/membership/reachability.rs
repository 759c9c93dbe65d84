//! Checks that each member's address reaches that member, over both TCP and UDP.
//!
//! A member that accepts TCP connections but whose gossip never arrives is considered down, with no
//! other hint of the cause: a firewall that blocks UDP, or another node at its address. This module
//! raises an alarm for both. It also finds *substitutes*: nodes outside the cluster that run at the
//! address of a member, usually because its disk or its host was replaced.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::{NodeName, Status};

use crate::env::NodeEnv;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::reached";

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of consecutive probes that must agree. A node that has just started appears in gossip
/// well before that.
const PROBES_TO_CONFIRM: u32 = 6;

/// A fault in the path to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PathFault {
    /// The member is reachable over TCP, but its gossip does not arrive.
    NoGossip(NodeName, String),
    /// Another member is at the member's address.
    Other(NodeName, String, NodeName),
}

impl PathFault {
    fn describe(&self) -> (String, &'static str) {
        match self {
            PathFault::NoGossip(node, address) => (
                format!(
                    "{node} answers at {address} over TCP, but its gossip (UDP, the same port) does not arrive"
                ),
                "allow UDP between the nodes on the port of `listen.peer`",
            ),
            PathFault::Other(node, address, other) => (
                format!("expected {node} at {address}, but found {other}"),
                "set `advertise.peer` of each node to an address that reaches only that node",
            ),
        }
    }
}

/// The result of probing the members that appear to be down.
#[derive(Default)]
struct Findings {
    /// The first fault.
    fault: Option<PathFault>,
    /// The name of the substitute of each member that has one.
    substitutes: BTreeMap<NodeName, NodeName>,
}

/// Periodically probes the members that appear to be down, and raises an alarm if their addresses
/// accept connections.
pub(crate) async fn probe_members(node_core: Weak<NodeCore>, env: Weak<NodeEnv>) {
    let (mut last, mut probes) = (None, 0);
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Findings { fault, substitutes } = probe(&node_core, &env).await.unwrap_or_default();
        probes = if fault == last { probes + 1 } else { 1 };
        last = fault;
        let Some(node_core) = node_core.upgrade() else {
            return;
        };
        record_substitutes(&node_core, substitutes);
        let host = node_core.host();
        match &last {
            Some(fault) if probes >= PROBES_TO_CONFIRM => {
                let (problem, remedy) = fault.describe();
                if host
                    .alarms()
                    .raise(AlarmKind::Address, problem.clone(), remedy)
                {
                    tracing::warn!(target: LOG_TARGET, "{problem}: {remedy}");
                }
            }
            Some(_) => {}
            None => {
                if host.alarms().clear(AlarmKind::Address) {
                    tracing::info!(target: LOG_TARGET, "gossip arrives from all reachable members again");
                }
            }
        }
    }
}

fn record_substitutes(node_core: &NodeCore, substitutes: BTreeMap<NodeName, NodeName>) {
    let known = node_core.peers().substitutes();
    for (member, substitute) in &substitutes {
        if !known.contains_key(member) {
            tracing::warn!(
                target: LOG_TARGET,
                %member, %substitute,
                "a node with another data directory runs at a member's address; the member stays \
                 down, and `rkv status` shows how to replace it"
            );
        }
    }
    node_core.peers().set_substitutes(substitutes);
}

/// Probes all members that appear to be down concurrently. `None` if the node is stopping.
async fn probe(node_core: &Weak<NodeCore>, env: &Weak<NodeEnv>) -> Option<Findings> {
    let (view, down, transport) = {
        let (node_core, env) = (node_core.upgrade()?, env.upgrade()?);
        let view = node_core.view();
        let members = view.ring().members.iter();
        let down = members.filter(|(name, _)| *name != view.me() && !view.is_up(name));
        // Gossip does arrive from a member that counts as down because its ring has forked.
        let down = down.filter(|(name, _)| !env.liveness.is_heard(name));
        let down = down.filter_map(|(name, member)| {
            Some((name.clone(), member.incarnation, env.address_of(name)?))
        });
        (view.clone(), down.collect::<Vec<_>>(), env.transport())
    };
    let peers = join_all(down.iter().map(|(.., address)| transport.connect(address))).await;
    let mut findings = Findings::default();
    for ((name, expected, address), peer) in down.into_iter().zip(peers) {
        let Ok(peer) = peer else {
            continue;
        };
        let member = view.ring().members.get(&peer.name);
        let is_member = member.is_some_and(|member| member.status != Status::Joining);
        if peer.name == name && peer.incarnation == expected {
            // Its gossip is encrypted with the secret that this node rejects.
            if transport.rejection_of(&name).is_some() {
                continue;
            }
            let fault = PathFault::NoGossip(name, address);
            findings.fault.get_or_insert(fault);
        } else if peer.name != name && is_member {
            let fault = PathFault::Other(name, address, peer.name);
            findings.fault.get_or_insert(fault);
        } else {
            findings.substitutes.insert(name, peer.name);
        }
    }
    Some(findings)
}
