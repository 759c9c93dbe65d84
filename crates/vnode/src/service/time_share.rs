//! Divides a handler's time: four fifths for clients, and one fifth for timers and messages, as
//! long as both have commands waiting.

/// The ratio of the clients' time to that of timers and messages.
const CLIENT_WEIGHT: i64 = 4;
/// The cost of a command beside its measured time, so that those below a millisecond take turns
/// too.
const COMMAND_US: i64 = 10;

/// Decides whose command runs next.
#[derive(Debug, Default)]
pub(crate) struct TimeShare {
    /// The time that is owed to the clients, or to timers and messages if it is negative. Only the
    /// last command of either side counts, so that neither can save up time while the other is
    /// idle.
    owed_us: i64,
}

impl TimeShare {
    pub(crate) fn is_clients_turn(&self) -> bool {
        self.owed_us >= 0
    }

    /// Records that the handler has worked for a client, or else for a timer or message.
    pub(crate) fn record(&mut self, is_for_client: bool, duration_ms: u64) {
        let cost_us =
            COMMAND_US + 1_000 * i64::from(u32::try_from(duration_ms).unwrap_or(u32::MAX));
        self.owed_us = match is_for_client {
            true => self.owed_us.max(0) - cost_us,
            false => self.owed_us.min(0) + CLIENT_WEIGHT * cost_us,
        };
    }
}
