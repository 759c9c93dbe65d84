//! Advances the timers of a test cluster's services.
//!
//! Only due times, the delays after failures and `Entries::unix_ms` see the offset. A step of the
//! wall clock would also reap tombstones and expire keys.

use std::collections::BTreeSet;
use std::time::Duration;

use rkv_messages::message::VnodeId;
use rkv_vnode::host::TimerState;
use tokio::time::{Instant, sleep};

use super::{Result, TIMEOUT, TestCluster, error};

/// The interval at which running timers and messages are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl TestCluster {
    /// Advances the time of all services' timers by `duration`, and waits until no timer or message
    /// is due or in flight.
    ///
    /// The time stops at each due time, so a timer that sets itself again runs as often as it would
    /// in real time. `Entries::unix_ms` and the retries of failed commands advance too. TTLs,
    /// timeouts and futures do not.
    ///
    /// # Errors
    ///
    /// Fails if a timer or message cannot complete within 60 s, for example without a majority. A
    /// new Raft service survives a kill only once the cluster has [`settled`](TestCluster::settled).
    ///
    /// ```no_run
    /// # async fn test(mut cluster: rkv_client::TestCluster) {
    /// cluster.advance_timers(std::time::Duration::from_secs(86_400)).await.unwrap();
    /// # }
    /// ```
    pub async fn advance_timers(&mut self, duration: Duration) -> Result<()> {
        let duration_ms = u64::try_from(duration.as_millis()).map_err(error)?;
        // A timer is due one millisecond after its delay, because the clock is rounded down.
        let end_ms = self
            .timer_offset_ms
            .saturating_add(duration_ms)
            .saturating_add(1);
        loop {
            let idle_for_ms = self.wait_until_timers_are_idle().await?;
            if self.timer_offset_ms == end_ms {
                return Ok(());
            }
            self.timer_offset_ms = end_ms.min(self.timer_offset_ms.saturating_add(idle_for_ms));
        }
    }

    /// Returns the milliseconds until the next timer is due.
    async fn wait_until_timers_are_idle(&self) -> Result<u64> {
        let until = Instant::now() + TIMEOUT;
        let last_writes =
            |states: &[TimerState]| Vec::from_iter(states.iter().map(|state| state.last_write));
        loop {
            // A message can pass from a replica that is read later to one that was read earlier.
            let (before, states) = (self.timer_states(), self.timer_states());
            let next = states
                .iter()
                .filter_map(|state| Some((state.idle_for_ms?, state.vnode_id)));
            match next.min() {
                Some((0, vnode_id)) if Instant::now() > until => {
                    return Err(error(describe_stall(vnode_id, &states)));
                }
                Some((0, _)) => {}
                next if last_writes(&before) == last_writes(&states) || Instant::now() > until => {
                    return Ok(next.map_or(u64::MAX, |(idle_for_ms, _)| idle_for_ms));
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies the offset. Returns the states of the executors, and of the replicas that have none.
    fn timer_states(&self) -> Vec<TimerState> {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        let hosts = running.map(|running| running.node.node_core().host());
        // All nodes need the offset before a timer on one of them can send a message.
        hosts.clone().for_each(|host| {
            host.service_resources()
                .set_timer_offset(self.timer_offset_ms)
        });
        hosts.clone().for_each(|host| host.tick_services());
        let mut states = Vec::from_iter(hosts.flat_map(|host| host.timer_states()));
        let executors = states.iter().filter(|state| state.is_executor);
        let with_executor = BTreeSet::from_iter(executors.map(|state| state.vnode_id));
        states.retain(|state| state.is_executor || !with_executor.contains(&state.vnode_id));
        states
    }
}

/// Returns why the timers and messages of `vnode_id` have not become idle.
fn describe_stall(vnode_id: VnodeId, states: &[TimerState]) -> String {
    let partition = vnode_id.partition;
    let is_executor = |state: &TimerState| state.vnode_id == vnode_id && state.is_executor;
    if states.iter().any(is_executor) {
        return format!("a timer or message of partition {partition} does not complete");
    }
    format!(
        "no node executes the timers and messages of partition {partition}, which may lack a \
         majority; after the first call of a Raft service, await `settled` before stopping a node"
    )
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;
    use rkv_ring::Partition;

    use super::*;

    #[test]
    fn stall_without_an_executor_is_not_blamed_on_a_timer() {
        let busy = |partition, is_executor| TimerState {
            vnode_id: VnodeId {
                service: ServiceId(200),
                partition: Partition(partition),
            },
            is_executor,
            idle_for_ms: Some(0),
            last_write: 0,
        };
        let states = [busy(0, false), busy(1, true)];
        let [leaderless, running] = states.map(|state| describe_stall(state.vnode_id, &states));
        assert!(leaderless.starts_with("no node executes"), "{leaderless}");
        assert!(running.contains("1 does not complete"), "{running}");
    }
}
