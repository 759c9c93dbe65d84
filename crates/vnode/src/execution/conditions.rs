//! Reports the lasting conditions of a replica. Each ends once no replica reports it any more.

use super::{Execution, Turn};
use crate::service::conditions::Conditions;

impl Execution {
    pub(super) fn report_conditions(&self, turn: &Turn<'_>) {
        let (cx, service) = (turn.cx, turn.id.service);
        let mut conditions = Conditions {
            is_suspended: cx.services.aborts.has_suspended_commands(service),
            ..Conditions::default()
        };
        if self.is_executor() {
            conditions.is_paused = turn.is_paused();
            conditions.has_dead_letters = turn.writer.entries.schedule.dead_letters() > 0;
            conditions.skipped_value = self.runner.as_ref().and_then(|it| it.skipped_value());
        }
        conditions.describe(turn.service_name(), |text| {
            cx.report_condition(service, text)
        });
    }
}
