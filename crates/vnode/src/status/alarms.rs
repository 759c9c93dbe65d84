//! The active alarms of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_messages::alarm::{Alarm, AlarmKind};

use crate::world::World;

/// A node's active alarms, at most one per cause.
pub struct Alarms {
    clocks: Arc<dyn World>,
    active: Mutex<BTreeMap<AlarmKind, ActiveAlarm>>,
}

/// An alarm and its start time. The time is monotonic, because the wall clock may be changed.
#[derive(Debug, Clone)]
struct ActiveAlarm {
    alarm: Alarm,
    at_ms: u64,
}

impl Alarms {
    pub(crate) fn new(clocks: Arc<dyn World>) -> Alarms {
        let active = Mutex::default();
        Alarms { clocks, active }
    }

    /// Raises an alarm until [`clear`](Alarms::clear) is called for the same cause. Raising it
    /// again keeps the original start time. Returns whether it is new, so that the caller logs it
    /// only once.
    pub fn raise(&self, cause: AlarmKind, description: String, remedy: &str) -> bool {
        let mut active = self.active.lock();
        let began = active.get(&cause).map(|earlier| earlier.at_ms);
        let alarm = Alarm {
            cause,
            what: description,
            remedy: remedy.to_owned(),
            since_ms: 0,
        };
        let at_ms = began.unwrap_or_else(|| self.clocks.now_ms());
        active.insert(cause, ActiveAlarm { alarm, at_ms });
        began.is_none()
    }

    /// Clears an alarm. Returns whether it was active.
    pub fn clear(&self, cause: AlarmKind) -> bool {
        self.active.lock().remove(&cause).is_some()
    }

    /// Returns the active alarms.
    pub fn active(&self) -> Vec<Alarm> {
        let (now_ms, wall_ms) = (self.clocks.now_ms(), self.clocks.wall_ms());
        let active = self.active.lock();
        let alarms = active.values().cloned();
        alarms
            .map(|ActiveAlarm { alarm, at_ms }| Alarm {
                since_ms: wall_ms.saturating_sub(now_ms.saturating_sub(at_ms)),
                ..alarm
            })
            .collect()
    }
}
