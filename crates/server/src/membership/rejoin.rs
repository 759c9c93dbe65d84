//! Decides, before a node opens its data, whether it may assume the identity in its data directory.
//!
//! It may not while an earlier process with that identity is running. If another process has held
//! the identity in the meantime, the node rejoins with a new incarnation.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_ring::cluster::Rejoin;
use rkv_ring::{Incarnation, Ring};
use rkv_storage::Store;
use rkv_storage::disk::set_aside;
use rkv_wire::tcp::TcpTransport;
use tokio::net::TcpListener;

use crate::data_dir::identity::Identity;
use crate::membership::clone_detection::{self, Start};
use crate::settings::Settings;
use crate::shutdown::reason::CloneDetected;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::comeback";

/// Waits until no earlier process with this identity is running. A single-node cluster skips the
/// check: it has no peers that could confuse the two, so a clone may run alongside it.
pub(crate) async fn await_earlier_process(
    settings: &Settings,
    identity: &Identity,
    ring: &Ring,
    transport: &TcpTransport,
    listener: &TcpListener,
) -> Result<(), CloneDetected> {
    if ring.members.len() < 2 {
        return Ok(());
    }
    let start = Start {
        incarnation: identity.incarnation(),
        boot: identity.boot(),
    };
    let me = ring.members.get(&settings.name);
    let me = me.filter(|member| member.incarnation == start.incarnation);
    let mut addresses = BTreeSet::from([
        identity.last_address().to_owned(),
        settings.addresses.peer.clone(),
    ]);
    addresses.extend(me.map(|member| member.addresses.peer.clone()));
    let name = settings.name.as_str();
    clone_detection::await_exit(start, name, addresses, transport, listener).await
}

/// Returns how long after its last confirmed membership a node's data may still be merged with the
/// cluster's. This is half of `delete.grace_s`, because the peers reap tombstones after the full
/// grace period as measured by their own clocks.
pub(crate) fn merge_grace_ms(settings: &Settings) -> u64 {
    settings.delete_grace.as_millis() as u64 / 2
}

/// Returns the incarnation to replace if another process has held this node's identity.
///
/// Data that is too old to merge is quarantined first, because it could resurrect deleted keys.
///
/// **Invariant:** the Raft replicas that a rejoin deletes stay in a store that is set aside. The
/// peers cannot consent beforehand, because they no longer accept the former incarnation.
pub(crate) fn prepare_rejoin(
    settings: &Settings,
    identity: &mut Identity,
    ring: &Ring,
    storage_dir: &Path,
) -> anyhow::Result<Option<Rejoin>> {
    if identity.is_store_obsolete() {
        quarantine(storage_dir, false)?;
        identity.set_store_obsolete(false)?;
    }
    let me = ring.members.get(&settings.name);
    let is_listed = |former: &Incarnation| me.is_some_and(|it| it.incarnation == *former);
    let Some(from) = identity.former().filter(is_listed) else {
        return Ok(None);
    };
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let now_ms = now.as_millis() as u64;
    if now_ms >= identity.merges_until_ms(merge_grace_ms(settings)) {
        quarantine(storage_dir, identity.has_had_store())?;
        identity.is_member_at(now_ms)?;
    } else if identity.has_had_store() && storage_dir.exists() {
        let cause = format!("the node has rejoined in place of its incarnation {from}");
        set_aside::keep_copy(storage_dir, &cause).context(
            "failed to keep a copy of node.data_dir/storage for the rejoin; free some disk space, \
             or move that directory away",
        )?;
    }
    Ok(Some(Rejoin {
        from,
        until_ms: identity.merges_until_ms(merge_grace_ms(settings)),
    }))
}

/// Returns why the node must restart if its store is an older copy that would resurrect deleted
/// keys, and all peers have consented. A store with the only replica of some data is never set aside.
pub(crate) fn review_obsolete_store(
    node_core: &NodeCore,
    store: &dyn Store,
    identity: &Mutex<Identity>,
    default_n: Option<u8>,
) -> Option<String> {
    let host = node_core.host();
    if host.is_store_obsolete()
        && !rkv_vnode::is_replicated(host.view().ring(), node_core.me(), default_n)
    {
        host.keep_obsolete_store();
    }
    // Only a volatile store has no losses, and it is never obsolete.
    let (losses, is_obsolete) = (store.losses()?, host.is_store_obsolete_for_all());
    losses.set_obsolete(is_obsolete);
    if !is_obsolete || !losses.is_spared() {
        return None;
    }
    if let Err(error) = identity.lock().set_store_obsolete(true) {
        tracing::warn!(target: LOG_TARGET, %error, "failed to mark the store as obsolete; retrying");
        return None;
    }
    Some("the store is an older copy, which would resurrect deleted keys".to_owned())
}

/// Sets a closed store aside. Only an operator deletes it.
fn quarantine(storage_dir: &Path, may_be_needed: bool) -> anyhow::Result<()> {
    if storage_dir.exists() {
        let aside = set_aside::move_store(storage_dir, may_be_needed)
            .context("failed to quarantine node.data_dir/storage")?;
        tracing::warn!(target: LOG_TARGET, folder = %aside.display(), "the data is too old to merge under `delete.grace_s` and was set aside; rebuilding the replicas from the other nodes");
    }
    Ok(())
}
