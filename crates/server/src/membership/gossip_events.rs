//! Passes gossip events to the node core.
//!
//! The gossip thread holds only weak references to the node core and the environment, to avoid a
//! reference cycle.

use std::net::SocketAddr;
use std::sync::Arc;

use rkv_kv::{Environment as _, NodeCore};
use rkv_ring::cluster::{Event, GossipState};
use rkv_ring::{NodeName, boot};
use rkv_wire::faults::FaultSwitch;

use crate::env::NodeEnv;
use crate::gossip::{Direction, Gossip, GossipConfig, GossipEvent, Published};
use crate::membership::clone_detection::CloneDetector;
use crate::services::{builtin_services, offered};
use crate::settings::Settings;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::hearing";

/// The address, generation and initial state with which a node gossips.
pub(crate) struct GossipOrigin {
    pub(crate) listen: SocketAddr,
    /// Must increase with every boot, whatever the data directory.
    pub(crate) generation: u64,
    pub(crate) initial_state: GossipState,
}

/// Starts gossip and connects it to the node core.
pub(crate) fn start(
    settings: &Settings,
    from: GossipOrigin,
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    clones: Arc<CloneDetector>,
    links: Arc<FaultSwitch>,
) -> anyhow::Result<Arc<Gossip>> {
    let blocked = {
        let env = Arc::downgrade(env);
        move |address: &SocketAddr, direction: Direction| {
            let env = env.upgrade();
            let node = env.and_then(|env| env.node_at(&address.to_string()));
            node.is_some_and(|node| match direction {
                Direction::To => links.drops(&node),
                Direction::From => links.is_deaf_to(&node),
            })
        }
    };
    let config = GossipConfig {
        node: node_core.me().clone(),
        generation: from.generation,
        cluster_name: settings.cluster.clone(),
        secret: settings.secret.clone(),
        listen: from.listen,
        addresses: settings.addresses.clone(),
        interval: settings.gossip_interval,
        seeds: settings.seeds.clone(),
        members: node_core.view().ring().members.len(),
        small: settings.small_cluster,
        facts: from.initial_state,
        services: offered(&settings.services.on_ring),
        blocked: Arc::new(blocked),
    };
    let keys = Some(settings.effective_keyring().gossip);
    let (weak_core, weak_env) = (Arc::downgrade(node_core), Arc::downgrade(env));
    let is_other_incarnation = move |node: &NodeName, published: &Published| {
        let (Some(node_core), Some(env)) = (weak_core.upgrade(), weak_env.upgrade()) else {
            return false;
        };
        let GossipState {
            incarnation, boot, ..
        } = published.facts;
        let liveness = &env.liveness;
        liveness.holds_back(node, (incarnation, boot), &published.peer)
            || !node_core.peers().verify_identity(node, incarnation, boot)
    };
    let me = from.initial_state;
    let (weak_core, weak_env) = (Arc::downgrade(node_core), Arc::downgrade(env));
    let gossip = Gossip::start_with_keys(config, keys, is_other_incarnation, move |event| {
        let (Some(node_core), Some(env)) = (weak_core.upgrade(), weak_env.upgrade()) else {
            return;
        };
        match event {
            GossipEvent::Facts { node, published } => {
                let peer_state = published.facts;
                env.record_address(&node, &published.peer);
                env.record_cluster(&node, peer_state, published.is_serving);
                env.record_ring_version(&node, peer_state.reads);
                let mut services = offered(&builtin_services());
                services.extend(published.services);
                node_core.host().heard_services(&node, services);
                node_core.observe_gossip(&node, peer_state);
                if let Some(addresses) = published.addresses {
                    let start = (peer_state.incarnation, peer_state.boot);
                    env.tell_keeper(Event::Addresses {
                        node,
                        start,
                        addresses,
                    });
                }
            }
            GossipEvent::Namesake(published) => {
                let other = published.facts;
                if other.incarnation == me.incarnation {
                    let is_clone = !boot::is_outdated(me.boot, other.boot);
                    match is_clone {
                        true => clones.record_original(&env, &published.peer),
                        false => clones.record_clone(&env, &node_core, &published.peer),
                    }
                }
            }
            GossipEvent::Up(node) => {
                tracing::info!(target: LOG_TARGET, %node, "peer is up");
                env.liveness
                    .heard(&node, true, |up| node_core.suspect(&node, up));
            }
            GossipEvent::Down(node) => {
                match node_core.view().ring().members.contains_key(&node) {
                    true => tracing::warn!(
                        target: LOG_TARGET,
                        %node, "peer seems to be down: its gossip has stopped"
                    ),
                    false => tracing::info!(
                        target: LOG_TARGET,
                        %node, "a node that is not a member has stopped gossiping"
                    ),
                }
                env.liveness
                    .heard(&node, false, |up| node_core.suspect(&node, up));
            }
        }
    })?;
    let view = node_core.view();
    gossip.ring_is(view.me(), view.ring());
    Ok(Arc::new(gossip))
}
