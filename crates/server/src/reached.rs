//! Checks that the members' addresses lead to them, for data and for gossip.
//!
//! A member that answers on TCP and is never heard by gossip is taken for dead by all, and nothing else would say why: a
//! firewall that lets only TCP through, or another node at the address. That is told as a trouble of this node.

use std::sync::Weak;
use std::time::Duration;

use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_ring::NodeName;

use crate::world::RealWorld;

/// How often it is looked.
const LOOK: Duration = Duration::from_secs(5);
/// How many looks in a row must find the same: a node that has just started is heard within one.
const LOOKS: u32 = 3;

/// What is wrong with the way to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Astray {
    /// Its data arrives and its gossip does not.
    Unheard(NodeName, String),
    /// Another node answers there.
    Other(NodeName, String, NodeName),
}

impl Astray {
    fn told(&self) -> (String, &'static str) {
        match self {
            Astray::Unheard(node, address) => (
                format!(
                    "{node} answers at {address} over TCP, but its gossip (UDP, the same port) does not arrive"
                ),
                "let UDP through between the nodes, on the port of `listen.peer`",
            ),
            Astray::Other(node, address, other) => (
                format!("{node} should be at {address}, and {other} answers there"),
                "set `advertise.peer` of each node to an address that leads to it and nobody else",
            ),
        }
    }
}

/// Looks again and again for members that seem to be dead and answer all the same.
pub(crate) async fn look_for_members(engine: Weak<Engine>, world: Weak<RealWorld>) {
    let (mut last, mut looks) = (None, 0);
    loop {
        tokio::time::sleep(LOOK).await;
        let found = look(&engine, &world).await;
        looks = if found == last { looks + 1 } else { 1 };
        last = found;
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let host = engine.host();
        match &last {
            Some(astray) if looks >= LOOKS => {
                let (what, remedy) = astray.told();
                if host.troubled(Cause::Address, what.clone(), remedy) {
                    tracing::warn!("{what}: {remedy}");
                }
            }
            Some(_) => {}
            None => {
                if host.recovered(Cause::Address) {
                    tracing::info!("every member that answers is heard again");
                }
            }
        }
    }
}

async fn look(engine: &Weak<Engine>, world: &Weak<RealWorld>) -> Option<Astray> {
    let (missed, transport) = {
        let (engine, world) = (engine.upgrade()?, world.upgrade()?);
        let view = engine.view();
        let members = view.ring().members.iter();
        let missed = members.filter(|(name, _)| *name != view.me() && !view.is_up(name));
        let missed = missed.filter_map(|(name, member)| {
            Some((name.clone(), member.incarnation, world.address_of(name)?))
        });
        (missed.collect::<Vec<_>>(), world.transport())
    };
    for (name, life, address) in missed {
        let Ok(peer) = transport.connect(&address).await else {
            continue;
        };
        if peer.name != name {
            return Some(Astray::Other(name, address, peer.name));
        }
        if peer.incarnation == life {
            return Some(Astray::Unheard(name, address));
        }
    }
    None
}
