//! The clients of the services. They call one key in bursts, so that its commands overlap.

use std::ops::Range;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rkv_kv::coordinate::Reply;
use rkv_kv::service::RoutedCall;
use rkv_messages::message::Answer;
use rkv_messages::service::{CallExtras, CallId, CallScope, pack};
use rkv_ring::Partition;

use super::ServiceEvent;
use crate::services::counters::SHARED_TIMER;
use crate::services::journal::{
    CallNumber, CallOutcome, ClientCall, ExecutionId, Operation, ServiceCommand,
};
use crate::world::{FAULTS_FROM_MS, SimEvent, World};

/// The keys of the counters and sets. Each is also the hash tag of unique keys.
pub(super) const KEYS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];
/// The longest delay of a timer.
pub(super) const MAX_TIMER_MS: u64 = 1_500;
const TIMEOUT_MS: u64 = 2_000;
/// One in this many attempts has a timeout of about a round trip.
const IMPATIENT_ONE_IN: u32 = 8;
const IMPATIENT_TIMEOUT_MS: Range<u64> = 1..30;
const BURST_INTERVAL_MS: Range<u64> = 1..100;
const MAX_BURST_CALLS: u32 = 3;

impl World {
    /// Sends a burst of calls, and schedules the next one.
    pub(super) fn call_services(&mut self) {
        if self.healed {
            return;
        }
        let after = self.rng.random_range(BURST_INTERVAL_MS);
        self.push(after, SimEvent::Service(ServiceEvent::Call));
        let key = self.random_service_key();
        for _ in 0..self.rng.random_range(1..=MAX_BURST_CALLS) {
            let operation = self.random_operation();
            self.begin_call(key, operation);
        }
    }

    fn random_service_key(&mut self) -> &'static str {
        KEYS[self.rng.random_range(0..KEYS.len())]
    }

    fn random_operation(&mut self) -> Operation {
        let after_ms = self.rng.random_range(0..MAX_TIMER_MS);
        match self.rng.random_range(0..24) {
            0..3 => Operation::AddMember,
            3..5 => Operation::Create,
            5..7 => Operation::Read,
            7 => Operation::Reject,
            8 => Operation::Scan,
            9..12 => Operation::IncrementOnce,
            12 => Operation::Defer,
            13 => Operation::Spawn,
            14 | 15 => Operation::Schedule {
                name: SHARED_TIMER.to_owned(),
                after_ms,
            },
            16 => Operation::Schedule {
                name: self.services.journal.lock().calls.len().to_string(),
                after_ms,
            },
            17 => Operation::Cancel {
                name: SHARED_TIMER.to_owned(),
            },
            18 | 19 => Operation::Send {
                to: self.random_service_key().to_owned(),
            },
            // Sloppy writes make executors settle and activate again, which could hide a bug.
            20 | 21 if self.options.draws().ratio("sloppy inserts", 2, 3) => {
                Operation::SloppyInsert {
                    w: [None, Some(2), Some(3)][self.rng.random_range(0..3)],
                }
            }
            22 if self.may_arm_abort() => {
                self.services.aborts.is_armed = true;
                Operation::ScheduleAbort { after_ms }
            }
            _ => Operation::Increment,
        }
    }

    fn may_arm_abort(&self) -> bool {
        !self.services.aborts.is_armed
            && !self.options.is_planned_only()
            && self.now() >= FAULTS_FROM_MS
            && self.options.draws().one_in("aborting timer", 4)
    }

    /// Records a call and makes its first attempt.
    pub(super) fn begin_call(&mut self, key: &str, operation: Operation) -> CallNumber {
        let mut journal = self.services.journal.lock();
        let number = CallNumber(journal.calls.len());
        let key = match operation {
            Operation::Create | Operation::SloppyInsert { .. } => number.unique_key(key),
            _ => key.to_owned(),
        };
        let preceding_value = journal.acknowledged_values.get(&key).copied();
        journal.calls.push(ClientCall {
            key,
            operation,
            outcome: CallOutcome::Unknown,
            preceding_value,
        });
        drop(journal);
        self.attempt_call(number);
        number
    }

    /// Sends a call to a random member, unless it has succeeded.
    pub(super) fn attempt_call(&mut self, number: CallNumber) {
        let call = self.services.journal.lock().calls[number.0].clone();
        if call.is_acknowledged() {
            return;
        }
        let timeout_ms = match !self.healed && self.rng.random_ratio(1, IMPATIENT_ONE_IN) {
            true => self.rng.random_range(IMPATIENT_TIMEOUT_MS),
            false => TIMEOUT_MS,
        };
        if call.operation.is_retried() {
            // The retry may overlap this attempt, as it does after a broken connection.
            let after = self.rng.random_range(1..=2 * timeout_ms);
            self.push(after, SimEvent::Service(ServiceEvent::Retry(number)));
        }
        if let Some(node) = self.serving_members().choose(&mut self.rng) {
            self.send_call(*node, number, call, timeout_ms);
        }
    }

    fn send_call(&mut self, node: usize, number: CallNumber, call: ClientCall, timeout_ms: u64) {
        let ClientCall { key, operation, .. } = call;
        let coordinator = self.nodes[node].name.clone();
        self.log(|| {
            format!(
                "{coordinator} gets call {}, {operation:?} of {key}, for {timeout_ms} ms",
                number.0
            )
        });
        let journal = self.services.journal.clone();
        let done = Box::new(move |reply: Option<(Partition, Reply)>| {
            let mut journal = journal.lock();
            let Some((_, reply)) = reply else {
                journal.unanswered.insert(number);
                return;
            };
            // The network records the replies of other nodes when they are sent.
            if reply.node == coordinator {
                journal.record_answer(&reply.answer);
            }
            let call = &mut journal.calls[number.0];
            if let Some(id) = ExecutionId::of_answer(&reply.answer) {
                journal.record_acknowledgement(number, id);
            } else if is_not_applied(&reply.answer) && !call.operation.is_retried() {
                call.outcome = CallOutcome::NotApplied;
            }
        });
        let w = match operation {
            Operation::SloppyInsert { w } => w,
            _ => self.rng.random_bool(0.5).then_some(2),
        };
        let scope = CallScope {
            w,
            ..CallScope::default()
        };
        let extras = CallExtras {
            id: (operation == Operation::IncrementOnce)
                .then_some(CallId::Request(number.0 as u128)),
            is_sloppy: operation.is_sloppy(),
            revision: 0,
        };
        let service = operation.service();
        let command = pack(&ServiceCommand {
            call: number,
            operation,
        });
        let request = RoutedCall {
            service,
            name: None,
            key: key.into(),
            command,
            scope,
            extras,
            timeout_ms,
        };
        self.with(node, |node_core| node_core.services().route(request, done));
    }
}

fn is_not_applied(answer: &Answer) -> bool {
    match answer {
        Answer::Failed { maybe_applied, .. } => !maybe_applied,
        Answer::Busy | Answer::NotOwner(_) | Answer::Behind(_) => true,
        _ => false,
    }
}
