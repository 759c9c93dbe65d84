//! Builds this node's report on its replicas and transfers.

use rkv_messages::message::Report;

use super::Host;
use crate::actor::Reporter;
use crate::gc::early_purges;

impl Host {
    /// Returns this node's status report.
    pub fn report(&self) -> Report {
        let view = self.view();
        let (now_ms, wall_ms) = (self.env.now_ms(), self.wall_ms());
        let reached_ms = early_purges::reached_ms(wall_ms, &self.settings);
        let mut report = Report {
            ring: Some(view.id()),
            digest: view.ring().digest().to_string(),
            reaping_waits_for: self
                .reaping_waits_for()
                .or_else(|| self.horizon_waits_for())
                .or_else(|| self.absence_waits_for()),
            is_backfilled: view.ring().keyspaces.is_copying(),
            retained: self.retained.owned(&view),
            ..self.status.report()
        };
        if let Some(redis) = &mut report.redis
            && redis.databases.is_empty()
        {
            redis.databases = view.ring().databases.keyspaces().to_vec();
        }
        for running in &self.services {
            for mailbox in running.mailboxes(view.ring().partitions) {
                let has_entries = running.service.has_entries();
                self.look(mailbox, |actor| {
                    let reporter = Reporter {
                        view: &view,
                        actor,
                        now_ms,
                    };
                    reporter.all(has_entries, &mut report);
                    report.may_request_base |= actor.may_find_early_purges(reached_ms);
                });
            }
        }
        // A replica's scan makes its request before it ends, so the requests are read last.
        let mut logs = view.ring().keyspaces.logs();
        report.may_request_base |= logs.any(|(keyspace, _)| self.base_requests(keyspace) > 0);
        // Keys that a later ring has hidden must not be reported as missing under this one.
        if self.view().floors() != view.floors() {
            return self.report();
        }
        report
    }
}
