//! The state of this node's user-defined services as a whole: metrics, alarm and shutdown.

use std::sync::atomic::Ordering;

use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::ServiceId;

use super::Host;
use super::mailbox::Mailbox;
use crate::actor::Event;
use crate::metrics::ServiceMetrics;

const REMEDY: &str = "resolve any other alarms first; if the service's own code fails, deploy a fix. \
    Timers, messages and handoffs are retried until they succeed";

impl Host {
    fn mailboxes_of(&self, service: ServiceId) -> &[Mailbox] {
        let partitions = self.view.load().ring().partitions;
        self.running(service)
            .map_or(&[], |running| running.mailboxes(partitions))
    }

    /// Returns the metrics of each user-defined service that stores entries.
    #[doc(hidden)]
    pub fn service_metrics(&self) -> Vec<ServiceMetrics> {
        let mut all = Vec::new();
        for (service, counters) in self.counters.services() {
            let mut metrics = counters.read();
            for mailbox in self.mailboxes_of(*service) {
                self.look(mailbox, |actor| {
                    actor.execution().add_to(&mut metrics);
                    if actor.is_executor() {
                        metrics.scheduled += actor.replica().schedule.len() as u64;
                    }
                });
            }
            all.push(metrics);
        }
        all
    }

    /// Raises or clears the alarm for the failures that no caller sees.
    pub(super) fn watch_services(&self) {
        let now_ms = self.env.now_ms();
        let mut descriptions = Vec::new();
        for counters in self.counters.services().values() {
            if let Some((description, must_log)) = counters.recent_failure(now_ms) {
                if must_log {
                    self.warn(description.clone());
                }
                descriptions.push(description);
            }
        }
        let (alarms, kind) = (self.alarms(), AlarmKind::ServiceFailing);
        match descriptions.is_empty() {
            true => alarms.clear(kind),
            false => alarms.raise(kind, descriptions.join("; "), REMEDY),
        };
    }

    /// Returns whether a future of a command is running.
    #[doc(hidden)]
    pub fn has_futures(&self) -> bool {
        let mut services = self.counters.services().values();
        services.any(|counters| counters.futures.in_use() > 0)
    }

    /// Passes the role of executor to other owners, permanently. A stopping node must wait for
    /// [`Host::has_resigned`] before its peers may consider it down.
    #[doc(hidden)]
    pub fn resign(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.notify_all(|| Event::Confirmed);
    }

    /// Returns whether the batches of this node's commands have ended, which takes at most 5 s.
    #[doc(hidden)]
    pub fn has_resigned(&self) -> bool {
        let view = self.view();
        let has_resigned = |mailbox| {
            self.look(mailbox, |actor| match actor.is_executor() {
                // A sole owner has no successor, and executes until it stops.
                true => view.others_of(actor.id()).is_empty(),
                false => {
                    actor.execution().have_batches_ended() && !actor.execution().holds_outputs()
                }
            })
        };
        let mut services = self.counters.services().keys();
        !self.renumbers()
            && services.all(|service| {
                let running = self.running(*service).into_iter();
                let mut mailboxes =
                    running.flat_map(|running| running.mailboxes(view.ring().partitions));
                mailboxes.all(has_resigned)
            })
    }
}
