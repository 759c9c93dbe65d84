//! Orders the confirmed commands of a partition.
//!
//! An operator's requests never wait for the handler. The others take turns by [`TimeShare`].

use std::collections::VecDeque;

use crate::service::call::PendingCall;
use crate::service::time_share::TimeShare;

/// The commands that may run, by priority.
#[derive(Debug, Default)]
pub(super) struct CallQueue {
    admin: VecDeque<PendingCall>,
    clients: VecDeque<PendingCall>,
    scheduled: VecDeque<PendingCall>,
    share: TimeShare,
}

impl CallQueue {
    pub(super) fn len(&self) -> usize {
        self.admin.len() + self.clients.len() + self.scheduled.len()
    }

    /// Returns whether a command waits for the handler.
    pub(super) fn has_commands(&self) -> bool {
        !self.clients.is_empty() || !self.scheduled.is_empty()
    }

    pub(super) fn push(&mut self, call: PendingCall) {
        match call.admin {
            Some(_) => self.admin.push_back(call),
            None if call.is_scheduled() => self.scheduled.push_back(call),
            None => self.clients.push_back(call),
        }
    }

    pub(super) fn pop_admin(&mut self) -> Option<PendingCall> {
        self.admin.pop_front()
    }

    /// Removes the command whose turn it is.
    pub(super) fn pop_command(&mut self) -> Option<PendingCall> {
        let (first, second) = match self.share.is_clients_turn() {
            true => (&mut self.clients, &mut self.scheduled),
            false => (&mut self.scheduled, &mut self.clients),
        };
        first.pop_front().or_else(|| second.pop_front())
    }

    /// Removes the oldest command of any priority that satisfies `is_overdue`.
    pub(super) fn pop_if(
        &mut self,
        is_overdue: impl Fn(&PendingCall) -> bool,
    ) -> Option<PendingCall> {
        let mut queues = [&mut self.admin, &mut self.clients, &mut self.scheduled].into_iter();
        queues
            .find(|queue| queue.front().is_some_and(&is_overdue))?
            .pop_front()
    }

    /// Records that the handler has worked for a client, or else for a timer or message.
    pub(super) fn record_job(&mut self, is_for_client: bool, duration_ms: u64) {
        self.share.record(is_for_client, duration_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{client_call, timer_call};

    #[test]
    fn timers_keep_a_fifth_of_the_time_whatever_the_commands_cost() {
        for (client_ms, timer_ms) in [(1, 1), (1, 20), (20, 1)] {
            let (mut queue, mut spent_ms) = (CallQueue::default(), [0, 0]);
            queue.push(client_call());
            queue.push(timer_call());
            while spent_ms[0] + spent_ms[1] < 10_000 {
                let call = queue.pop_command().unwrap();
                let duration_ms = if call.is_scheduled() {
                    timer_ms
                } else {
                    client_ms
                };
                spent_ms[usize::from(call.is_scheduled())] += duration_ms;
                queue.record_job(!call.is_scheduled(), duration_ms);
                queue.push(call);
            }
            assert!((1_900..2_100).contains(&spent_ms[1]), "{spent_ms:?}");
        }
    }
}
