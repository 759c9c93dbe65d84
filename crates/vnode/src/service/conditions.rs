//! The lasting conditions of a partition that need an operator.

use rkv_messages::handler::HandlerError;

/// The conditions of one partition on one node.
#[derive(Default)]
pub(crate) struct Conditions<'a> {
    /// Whether the node runs none of the service's timers and messages.
    pub(crate) is_suspended: bool,
    pub(crate) is_paused: bool,
    pub(crate) has_dead_letters: bool,
    /// The error of a value that the handler's cache lacks.
    pub(crate) skipped_value: Option<&'a HandlerError>,
}

impl Conditions<'_> {
    /// Passes the description of each to `report`. It follows the name of the service.
    pub(crate) fn describe(&self, name: &str, report: impl Fn(String)) {
        if self.is_suspended {
            report(format!(
                "has aborted this node repeatedly, so the node runs none of its timers and \
                 messages; `rkv service list {name}` shows them, and not every culprit need be a \
                 dead letter yet; deploy a fix or drop them, and run `rkv service resume {name}`"
            ));
        }
        if self.is_paused {
            report(format!("is paused until `rkv service resume {name}`"));
        }
        if self.has_dead_letters {
            report(format!(
                "has dead letters; `rkv service list {name} --dead` shows them"
            ));
        }
        if let Some(error) = self.skipped_value {
            report(format!(
                "{error}; deploy a program that can, or delete the value with \
                 `rkv service drop {name} --entry KEY`"
            ));
        }
    }
}
