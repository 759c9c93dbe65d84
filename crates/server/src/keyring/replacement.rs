//! Checks that new keys would not cut a node off from the nodes that it reaches now.
//!
//! A restart skips this check, so that the holder of a leaked secret cannot prevent its removal.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use rkv_vnode::View;
use rkv_wire::handshake::Role;
use rkv_wire::tcp::TcpTransport;
use tokio::time::{Instant, sleep};

use super::Keyring;

/// How long a node that has just swapped its secrets may take to close its old connections.
const RECONNECT_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Keyring {
    /// Fails with the reason and its remedy if these keys, in place of those of `transport`, would
    /// reject a connected node or be rejected by a reachable member.
    #[doc(hidden)]
    pub async fn check_peers(&self, transport: &TcpTransport, view: &View) -> Result<(), String> {
        self.check_incoming(transport).await?;
        self.check_outgoing(transport, view).await
    }

    async fn check_incoming(&self, transport: &TcpTransport) -> Result<(), String> {
        let (before, after) = (transport.secrets().names(), self.transport.names());
        let deadline = Instant::now() + RECONNECT_TIME;
        loop {
            let mut uses = transport.logins().usage.uses();
            uses.retain(|it| it.holder.is_node && !after.contains_key(&it.secret));
            let Some(key) = uses.iter().find_map(|it| before.get(&it.secret)) else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                let holders = uses.iter().map(|it| &it.holder);
                let nodes =
                    holders.map(|it| format!("{} ({})", it.name.escape_debug(), it.address));
                return Err(format!(
                    "{key} is still used by {}, which this node would reject: first swap the \
                     secrets there, and check with `rkv config secrets`. To revoke a leaked secret \
                     regardless, restart this node",
                    list(nodes)
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_outgoing(&self, transport: &TcpTransport, view: &View) -> Result<(), String> {
        if self.transport.primary_id(Role::Peer) == transport.secrets().primary_id(Role::Peer) {
            return Ok(());
        }
        let others = view
            .ring()
            .members
            .iter()
            .filter(|(node, _)| *node != view.me());
        let probes = others.map(async |(node, member)| {
            let address = &member.addresses.peer;
            let with_new_keys = transport.try_secrets(address, &self.transport).await;
            let is_rejected = with_new_keys.is_err_and(|error| error.is_rejection());
            // A member that also rejects the current keys is cut off already.
            let would_be_lost = is_rejected && transport.connect(address).await.is_ok();
            would_be_lost.then(|| node.to_string())
        });
        let nodes = list(join_all(probes).await.into_iter().flatten());
        match nodes.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "the new cluster.secret is rejected by {nodes}: first set it there as \
                 cluster.secondary_secret, and reload"
            )),
        }
    }
}

fn list(nodes: impl Iterator<Item = String>) -> String {
    Vec::from_iter(BTreeSet::from_iter(nodes)).join(", ")
}
