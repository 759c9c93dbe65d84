//! Runs the tasks of replicas after a random delay, so that any event may come in between.

use rand::RngExt as _;
use rkv_groups::Task;

use super::{MS, SimEvent, World};

impl World {
    /// Pauses or resumes the tasks of all nodes.
    pub(crate) fn pause_tasks(&mut self, are_paused: bool) {
        self.probe.are_tasks_paused = are_paused;
    }

    pub(super) fn schedule_task(&mut self, name: &str, task: Task) {
        let is_all_up = self.nodes.values().all(|node| node.groups.is_some());
        let has_faults = self.loss_percent > 0 || !self.cut.is_empty() || !is_all_up;
        let longest = match self.rng.random_range(0..1_000) {
            _ if !has_faults => 200,
            0..2 => 1_500 * MS,
            2..50 => 30 * MS,
            _ => 200,
        };
        let (after, boot) = (self.rng.random_range(1..longest), self.nodes[name].boot);
        self.at(after, SimEvent::RunTask(name.to_owned(), boot, task));
    }

    pub(super) fn run_task(&mut self, name: String, boot: u64, task: Task) {
        if self.nodes[&name].boot != boot {
            return;
        }
        if self.hanging.contains(&name) || self.probe.are_tasks_paused {
            return self.at(100 * MS, SimEvent::RunTask(name, boot, task));
        }
        let should_yield = self.rng.random_ratio(1, 4);
        self.step(&name, task.run(&|| should_yield));
    }
}
