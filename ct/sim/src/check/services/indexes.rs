//! Invariant 54, at the end of a run: the executors' indexes have exactly the stored timers and
//! messages, and no node counts memory for a command or message that has ended.

use super::replicas::StoredEntries;
use crate::node::SimNode;
use crate::services::counters;

/// Checks the nodes against the entries on which the owners have converged.
pub(crate) fn check(nodes: &[SimNode], entries: &StoredEntries) -> Result<(), String> {
    let mut indexed = 0;
    for node in nodes.iter().filter(|node| !node.left) {
        let Some(host) = node.running.as_ref().map(|running| running.engine.host()) else {
            continue;
        };
        let queue_bytes = host.service_resources().memory.queue_bytes();
        if queue_bytes > 0 {
            return Err(format!(
                "54 cache: {} is idle, but counts {queue_bytes} bytes in queues",
                node.name
            ));
        }
        let metrics = host.service_metrics();
        indexed += metrics
            .iter()
            .map(|service| service.scheduled + service.dead_letters)
            .sum::<u64>();
    }
    let of_handler = entries.keys().filter(|key| key[1] == counters::ID.0);
    let stored = of_handler
        .filter(|key| rkv_vnode::is_scheduled(key))
        .count() as u64;
    match indexed == stored {
        true => Ok(()),
        false => Err(format!(
            "54 cache: {stored} timers and messages are stored, but {indexed} are indexed"
        )),
    }
}
