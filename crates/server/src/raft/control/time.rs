//! Corrects a log time that is far ahead of the clocks.

use std::time::Duration;

use rkv_messages::raft_control::{ControlError, ControlResult};
use rkv_messages::request::Remedy;
use tokio::time::{Instant, timeout};

use super::{
    CALLBACK_TIMEOUT, MAX_TIMEOUT, REPORT_TIMEOUT_MS, RaftControl, callback, error, group_id,
    pause, reports_on, stopping,
};

impl RaftControl {
    /// Confirms that the clocks are right, and waits until every shard has logged its offset from
    /// them. It has no effect on a shard whose log time is not ahead.
    pub async fn correct_time(&self, timeout: Duration) -> ControlResult {
        let deadline = Instant::now() + timeout.min(MAX_TIMEOUT);
        let (view, name) = (self.node_core.view(), &self.keyspace);
        self.find_keyspace(&view)?;
        if self.machine_name(&view).is_some() {
            let text = format!("'{name}' is a state machine, whose time cannot go back");
            return Err(error(Remedy::Yours, "usage", "is_machine", text));
        }
        while !self.request_corrections().await? {
            if !pause(deadline).await {
                let text = format!(
                    "a shard of keyspace '{name}' has not confirmed the correction: check \
                     `rkv raft status {name}`, and retry"
                );
                return Err(error(Remedy::Again, "refused", "no_leader", text));
            }
        }
        self.status().await
    }

    /// Sends the confirmation to the leaders that need it. Returns whether every shard has a leader
    /// that does not.
    async fn request_corrections(&self) -> Result<bool, ControlError> {
        let reports = callback(|done| self.node_core.queries().reports(REPORT_TIMEOUT_MS, done));
        let reports = timeout(CALLBACK_TIMEOUT, reports).await;
        let reports = reports.map_err(|_| stopping())??;
        let view = self.node_core.view();
        let shards =
            (self.find_keyspace(&view)?).map_or(Vec::new(), |(number, it)| it.shards(number));
        let mut is_done = true;
        for shard in shards.iter().filter(|it| !it.is_expected) {
            let group = group_id(&view, shard);
            let replicas = reports_on(group, &reports);
            is_done &= replicas.values().any(|it| it.led.is_some());
            for (node, report) in replicas {
                if (report.led.as_ref()).is_some_and(|it| it.log_ahead_ms.is_some()) {
                    self.strong.correct_time(node, group);
                    is_done = false;
                }
            }
        }
        Ok(is_done)
    }
}
