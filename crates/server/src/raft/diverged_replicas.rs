//! Raises the alarm for Raft replicas whose states differ.

use rkv_groups::Comparison;
use rkv_messages::alarm::AlarmKind;
use rkv_vnode::Host;

const MACHINE_REMEDY: &str = "make the machine's `apply` deterministic and deploy it; then stop its \
    writers, and copy the leader's state to all replicas with `rkv export` and `rkv import`";
const KEYSPACE_REMEDY: &str = "a replica that differs from the majority is rebuilt automatically; \
    without a majority, remove the wrong one with `rkv raft remove-server`; check the node's \
    memory and disk";

/// Raises or clears the alarm, given the comparisons of all local replicas.
pub(crate) fn report(host: &Host, comparisons: &[Comparison]) {
    let mut diverged = comparisons
        .iter()
        .filter_map(|it| Some((it.divergence.as_ref()?, it.is_machine)));
    let Some((first, is_machine)) = diverged.next() else {
        host.recovered(AlarmKind::StateDiverged);
        return;
    };
    let what = match diverged.count() {
        0 => first.clone(),
        count => format!("{first} (and {count} more shards)"),
    };
    let remedy = match is_machine {
        true => MACHINE_REMEDY,
        false => KEYSPACE_REMEDY,
    };
    host.troubled(AlarmKind::StateDiverged, what, remedy);
}
