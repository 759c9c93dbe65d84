//! Reports the lasting conditions of a replica that need an operator. Each ends once no replica
//! reports it any more.

use super::{Execution, Turn};

impl Execution {
    pub(super) fn report_conditions(&self, turn: &Turn<'_>) {
        let (cx, name) = (turn.cx, turn.service_name());
        let report = |description: String| cx.report_condition(turn.id.service, description);
        if cx.services.aborts.has_suspended_commands(turn.id.service) {
            report(format!(
                "has aborted this node repeatedly, so the node runs none of its timers and \
                 messages; `rkv service list {name}` shows them, and not every culprit need be a \
                 dead letter yet; deploy a fix or drop them, and run `rkv service resume {name}`"
            ));
        }
        if !self.is_executor() {
            return;
        }
        if turn.is_paused() {
            report(format!("is paused until `rkv service resume {name}`"));
        }
        if turn.writer.entries.schedule.dead_letters() > 0 {
            report(format!(
                "has dead letters; `rkv service list {name} --dead` shows them"
            ));
        }
        if let Some(error) = self
            .runner
            .as_ref()
            .and_then(|runner| runner.skipped_value())
        {
            report(format!(
                "{error}; deploy a program that can, or delete the value with \
                 `rkv service drop {name} --entry KEY`"
            ));
        }
    }
}
