//! Decides which replicas to settle, and when maintenance runs.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::GroupId;

use crate::replica::mail::Mail;

/// Interval of periodic maintenance, which handles lost messages and unsynced state.
const MAINTENANCE_MS: u64 = 1_000;
/// The same interval while the node is idle.
const IDLE_MAINTENANCE_MS: u64 = 4_000;
/// Maintenance interval for an idle replica, in seconds.
const IDLE_REPLICA_MAINTENANCE_S: u64 = 16;

#[derive(Default)]
pub(super) struct Schedule {
    /// Replicas that need to be settled now.
    pub(super) touched: BTreeSet<GroupId>,
    /// The events that await them, in order of arrival.
    pub(super) mail: Vec<(GroupId, Mail)>,
    /// When each replica is to be settled.
    timers: BTreeSet<(u64, GroupId)>,
    due_of: BTreeMap<GroupId, u64>,
    /// When maintenance runs next.
    pub(super) maintenance_at: u64,
    /// When it last ran.
    pub(super) maintained_at: u64,
    /// Whether any event other than a clock reading has arrived since then.
    has_activity: bool,
}

impl Schedule {
    pub(super) fn new(now: u64) -> Schedule {
        Schedule {
            maintenance_at: now,
            maintained_at: now,
            has_activity: true,
            ..Schedule::default()
        }
    }

    /// Returns to the maintenance interval of a busy node.
    pub(super) fn record_activity(&mut self, now: u64) {
        self.has_activity = true;
        self.maintenance_at = self.maintenance_at.min(now + MAINTENANCE_MS);
    }

    pub(super) fn set_due(&mut self, group_id: GroupId, due: Option<u64>) {
        let before = match due {
            Some(due) => self.due_of.insert(group_id, due),
            None => self.due_of.remove(&group_id),
        };
        if let Some(before) = before {
            self.timers.remove(&(before, group_id));
        }
        if let Some(due) = due {
            self.timers.insert((due, group_id));
        }
    }

    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Touches the replicas whose timers have expired.
    pub(super) fn fire_timers(&mut self, now: u64) {
        while let Some(&(_, group_id)) = self.timers.first().filter(|(due, _)| *due <= now) {
            self.touched.insert(group_id);
            self.set_due(group_id, None);
        }
    }

    pub(super) fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.has_activity)
    }

    /// Records the maintenance at `now`. Returns which replicas it includes even if they are idle.
    pub(super) fn next_turn(&mut self, now: u64) -> impl Fn(GroupId) -> bool + use<> {
        let before = std::mem::replace(&mut self.maintained_at, now);
        let turn = |id: GroupId, at: u64| (id.number + at / 1_000) / IDLE_REPLICA_MAINTENANCE_S;
        move |id| turn(id, now) > turn(id, before)
    }

    pub(super) fn finish_maintenance(&mut self, now: u64, is_idle: bool) {
        self.maintenance_at = match is_idle {
            true => now + IDLE_MAINTENANCE_MS,
            false => now + MAINTENANCE_MS,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::GROUP;

    #[test]
    fn only_the_latest_timer_of_a_replica_fires() {
        let mut schedule = Schedule::new(0);
        schedule.set_due(GROUP, Some(5));
        schedule.set_due(GROUP, Some(9));
        schedule.fire_timers(8);
        assert!(schedule.touched.is_empty());
        schedule.fire_timers(9);
        assert_eq!((schedule.touched.len(), schedule.next_timer()), (1, None));
    }

    #[test]
    fn activity_shortens_the_idle_interval() {
        let mut schedule = Schedule::new(0);
        schedule.finish_maintenance(0, true);
        assert_eq!(schedule.maintenance_at, IDLE_MAINTENANCE_MS);
        schedule.record_activity(7);
        assert_eq!(schedule.maintenance_at, 7 + MAINTENANCE_MS);
    }
}
