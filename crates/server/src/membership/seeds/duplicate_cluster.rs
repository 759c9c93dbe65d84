//! Raises an alarm if another cluster with this one's name and secret serves requests.
//!
//! Gossip reaches every node behind a seed name, whichever cluster it belongs to. Clients that use
//! the same name may reach both clusters, which share neither data nor locks.

use std::sync::Weak;
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::discovery::{Contact, Seed};
use rkv_ring::{NodeName, Ring};
use rkv_storage::stall_factor;

use crate::env::NodeEnv;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks that must find another cluster. Gossip lags behind a join.
const CHECKS_TO_CONFIRM: u32 = 5;
/// Maximum number of nodes that the alarm names.
const MAX_NAMED_NODES: usize = 5;

const REMEDY: &str = "keep one of the clusters, and let the nodes of the other join it with empty \
    data directories; if both are intended, give each its own cluster.secret and cluster.seeds";

/// Checks periodically for another cluster. Returns when the node stops.
pub(super) async fn monitor(
    node_core: &Weak<NodeCore>,
    env: &Weak<NodeEnv>,
    has_seeds: bool,
) -> Option<()> {
    let mut checks = 0u32;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (node_core, env) = (node_core.upgrade()?, env.upgrade()?);
        let (gate, alarms) = (node_core.join_gate(), node_core.host().alarms());
        let is_explained = gate.awaits_join()
            || gate.contact().is_some()
            || (alarms.active().iter()).any(|alarm| alarm.cause == AlarmKind::OtherCluster);
        let outsiders = match is_explained {
            true => Vec::new(),
            false => outsiders(node_core.view().ring(), env.gossiped_nodes(), has_seeds),
        };
        if outsiders.is_empty() {
            checks = 0;
            alarms.clear(AlarmKind::DuplicateCluster);
            continue;
        }
        checks = checks.saturating_add(1);
        if checks >= CHECKS_TO_CONFIRM * stall_factor::get() {
            let description = describe(&outsiders);
            if alarms.raise(AlarmKind::DuplicateCluster, description.clone(), REMEDY) {
                tracing::warn!("{description}; {REMEDY}");
            }
        }
    }
}

/// Returns the nodes that serve another cluster than that of `ring`, and are not joining it.
///
/// Without seeds, a single node does not count: it is one whose join an operator has discarded.
fn outsiders(ring: &Ring, nodes: Vec<Contact>, has_seeds: bool) -> Vec<NodeName> {
    let is_outsider = |contact: &Contact| {
        let Seed::Node {
            incarnation,
            state: Some(state),
            ..
        } = contact.seed
        else {
            return false;
        };
        let member = ring.members.get(&contact.name);
        state.cluster != ring.cluster
            && state.is_serving.unwrap_or(state.has_peers)
            && (has_seeds || state.has_peers)
            && member.is_none_or(|member| member.incarnation != incarnation)
    };
    let outsiders = nodes.into_iter().filter(is_outsider);
    outsiders.map(|contact| contact.name).collect()
}

fn describe(outsiders: &[NodeName]) -> String {
    let names = outsiders.iter().take(MAX_NAMED_NODES);
    let mut names = Vec::from_iter(names.map(NodeName::as_str)).join(", ");
    if outsiders.len() > MAX_NAMED_NODES {
        names += &format!(" and {} more", outsiders.len() - MAX_NAMED_NODES);
    }
    format!("a separate cluster with the same name and secret serves requests on {names}")
}
