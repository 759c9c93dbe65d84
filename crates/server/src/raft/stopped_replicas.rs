//! Raises the alarms for Raft replicas that have stopped on this node.

use rkv_groups::Stop;
use rkv_messages::alarm::AlarmKind;
use rkv_vnode::Host;

const STOPPED_REMEDY: &str = "the data is unchanged: restart this node with the previous program, \
    or with one that decodes the old commands and states; if the data is corrupt, replace the node";
const MISSING_REMEDY: &str = "restart this node with a program that has the machine; to delete a \
    machine that is no longer needed: rkv keyspace drop NAME";

/// Raises or clears the alarms, given every stopped replica and its keyspace.
pub(crate) fn report(host: &Host, stopped: &[(Option<String>, Stop)]) {
    for (cause, remedy) in [
        (AlarmKind::ReplicaStopped, STOPPED_REMEDY),
        (AlarmKind::MachineMissing, MISSING_REMEDY),
    ] {
        let is_missing = cause == AlarmKind::MachineMissing;
        let mut matching = stopped
            .iter()
            .filter(|(_, stop)| stop.is_machine_missing == is_missing);
        let Some((keyspace, Stop { reason, .. })) = matching.next() else {
            host.recovered(cause);
            continue;
        };
        let keyspace = keyspace.as_deref().unwrap_or("a strong keyspace");
        let others = match matching.count() {
            0 => String::new(),
            count => format!(" (and {count} more replicas)"),
        };
        let what = format!("a replica of {keyspace} has stopped{others}: {reason}");
        host.troubled(cause, what, remedy);
    }
}
