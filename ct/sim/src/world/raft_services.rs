//! The clients of a bank on Raft, and the link between its partitions.
//!
//! - Invariant 62: calls are linearizable, also those that fail or are repeated with a request ID.
//! - Invariants 63 and 64 are checked by the [handler](crate::services::bank).
//! - Invariant 65: in the end, all timers have run, all messages have arrived, and the total is
//!   exact.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rkv_groups::{Event, Failure, RequestId};
use rkv_messages::handler::{decode, encode};
use rkv_messages::message::Answer;
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_messages::service::{CallExtras, CallId};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{KeyspaceChange, Slot};
use rkv_vnode::raft::{OnReply, RaftLink};

use super::client::AFTERWARDS_MS;
use super::{SimEvent, World};
use crate::check::linearizability;
use crate::commands::{CommandOp, CommandOutcome, Commands};
use crate::node::{NodeEffect, WALL_START_MS};
use crate::services::bank::{self, Account, Command, OVERDRAWN};

/// The lowest ID of the bank's requests. It is above those of all other clients.
pub(super) const FIRST_ID: u64 = 1 << 62;
const ACCOUNTS: usize = 12;
const TIMEOUT_MS: u64 = 1_500;
/// Maximum number of attempts of a call with a request ID.
const MAX_ATTEMPTS: u32 = 3;
/// The audit does not wait for a timer that is due later than this. It was set while all clocks
/// were ahead.
const DISTANT_TIMER_MS: u64 = 10_000;
/// The interval at which an audit that has passed is checked again.
const AUDIT_INTERVAL_MS: u64 = 250;
/// One in this many tasks of the groups stalls, as a blocked handler does.
const STALL_ONE_IN: u32 = 500;

/// What a node's partitions request of its groups.
pub enum LinkRequest {
    /// See [`RaftLink::submit`].
    Submit(Slot, ShardOp, u64, OnReply),
    /// See [`RaftLink::wake`].
    Wake(Slot),
}

impl std::fmt::Debug for LinkRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LinkRequest")
    }
}

/// Turns those requests into effects of the node.
pub(super) struct Link(pub(super) Arc<Mutex<Vec<NodeEffect>>>);

impl RaftLink for Link {
    fn submit(&self, _: &str, slot: Slot, op: &ShardOp, timeout_ms: u64, done: OnReply) {
        let request = LinkRequest::Submit(slot, op.clone(), timeout_ms, done);
        self.0.lock().push(NodeEffect::Link(Box::new(request)));
    }

    fn wake(&self, _: &str, slot: Slot) {
        self.0
            .lock()
            .push(NodeEffect::Link(Box::new(LinkRequest::Wake(slot))));
    }
}

/// One attempt of a client's call.
struct Attempt {
    /// The number of the call in the history.
    number: usize,
    account: usize,
    command: Command,
    has_request_id: bool,
    earlier_attempts: u32,
}

enum Pending {
    Call(Attempt),
    Messages(OnReply),
}

/// The state of a run with the bank.
#[derive(Default)]
pub(super) struct BankRun {
    history: Commands,
    pending: BTreeMap<u64, Pending>,
    requests: u64,
    /// The latest value of each account that was read after the last transfer.
    audited: BTreeMap<usize, Account>,
}

fn key_of(account: usize) -> String {
    format!("account{account}")
}

impl BankRun {
    /// Fails with the reason why the accounts that were last read are not a final state.
    fn audit(&self, unix_ms: u64) -> Result<(), String> {
        if self.audited.len() < ACCOUNTS {
            return Err(format!(
                "only {} accounts could be read",
                self.audited.len()
            ));
        }
        let mut total = 0;
        for (from, sender) in &self.audited {
            total += sender.change
                + sender
                    .reserved
                    .values()
                    .map(|(amount, _)| amount)
                    .sum::<i64>();
            let is_due = |(_, due_ms): &(i64, u64)| *due_ms < unix_ms + DISTANT_TIMER_MS;
            if sender.reserved.values().any(is_due) {
                return Err(format!("timers of account {from} have not run: {sender:?}"));
            }
            for (to, receiver) in &self.audited {
                let (sent, received) = (
                    sender.sent.get(&key_of(*to)),
                    receiver.received.get(&key_of(*from)),
                );
                if sent != received {
                    return Err(format!(
                        "{from} has sent {sent:?} messages, and {to} has got {received:?}"
                    ));
                }
            }
        }
        match total {
            0 => Ok(()),
            change => Err(format!("the total has changed by {change}")),
        }
    }
}

impl World {
    /// Makes a random call, or reads an account from the end of the transfers until the audit
    /// passes.
    pub(super) fn use_bank(&mut self) {
        if self.have_transfers_ended() && self.bank_has_settled().is_ok() {
            // A reply that is still in flight can make the audit fail again.
            return self.push(AUDIT_INTERVAL_MS, SimEvent::Bank);
        }
        let after = self.rng.random_range(1..50);
        self.push(after, SimEvent::Bank);
        let node = self.rng.random_range(0..self.nodes.len());
        if !self.takes_commands(node) || self.departures.is_closed(node) {
            return;
        }
        if !self.has_bank(node) {
            let creation = KeyspaceChange::create_service(bank::NAME, bank::PARTITIONS);
            let request = AdminRequest::Keyspace(creation);
            if self.rng.random_ratio(1, 10) {
                self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
            }
            return;
        }
        let command = self.draw_bank_command();
        let account = self.rng.random_range(0..ACCOUNTS);
        let deed = match command {
            Command::Get | Command::Overdraw => CommandOp::Count,
            _ => CommandOp::Increment,
        };
        let attempt = Attempt {
            number: self.bank.history.note(&key_of(account), deed),
            account,
            command,
            has_request_id: deed == CommandOp::Increment && self.rng.random_bool(0.5),
            earlier_attempts: 0,
        };
        self.call_bank(node, attempt);
    }

    fn has_bank(&self, node: usize) -> bool {
        let running = self.nodes[node].running.as_ref();
        running.is_some_and(|it| {
            it.engine
                .view()
                .ring()
                .keyspaces
                .named(bank::NAME)
                .is_some()
        })
    }

    fn have_transfers_ended(&self) -> bool {
        self.now() >= self.options.trouble_ms + AFTERWARDS_MS
    }

    fn draw_bank_command(&mut self) -> Command {
        // Few receivers keep several messages of a stream in flight.
        let (to, amount) = (
            key_of(self.rng.random_range(0..4)),
            self.rng.random_range(1..50),
        );
        match self.rng.random_range(0..12) {
            _ if self.have_transfers_ended() => Command::Get,
            0..5 => Command::Transfer {
                to,
                amounts: vec![amount; self.rng.random_range(1..4)],
            },
            5..8 => Command::Reserve {
                to,
                amount,
                delay_ms: self.rng.random_range(0..2_000),
            },
            8 => Command::Cancel,
            9 => Command::Overdraw,
            _ => Command::Get,
        }
    }

    fn call_bank(&mut self, node: usize, attempt: Attempt) {
        let key = Bytes::from(key_of(attempt.account));
        let id = CallId::Request(attempt.number as u128);
        let op = ShardOp::Call {
            key: key.clone(),
            command: encode(&attempt.command, "the command").expect("a command can be encoded"),
            extras: CallExtras {
                id: attempt.has_request_id.then_some(id),
                ..CallExtras::default()
            },
            timeout_ms: TIMEOUT_MS,
        };
        self.log(|| {
            let (
                name,
                Attempt {
                    number, command, ..
                },
            ) = (&self.nodes[node].name, &attempt);
            format!("{name} receives {command:?} for {key:?}, call {number}")
        });
        self.submit_to_bank(
            node,
            Slot::of(&key),
            &op,
            TIMEOUT_MS,
            Pending::Call(attempt),
        );
    }

    fn submit_to_bank(
        &mut self,
        node: usize,
        slot: Slot,
        op: &ShardOp,
        timeout_ms: u64,
        pending: Pending,
    ) {
        self.bank.requests += 1;
        let id = FIRST_ID + self.bank.requests;
        self.bank.pending.insert(id, pending);
        let event = Event::Ask {
            ask: RequestId(id),
            keyspace: bank::NAME.to_owned(),
            request: rkv_groups::service::request(slot, op),
            until_ms: self.now() + timeout_ms,
        };
        self.queue_for_groups(node, event);
    }

    fn queue_for_groups(&mut self, node: usize, event: Event) {
        let (boot, event) = (self.nodes[node].boot, Box::new(event));
        self.push(0, SimEvent::Groups { node, boot, event });
    }

    pub(super) fn execute_link_request(&mut self, node: usize, request: LinkRequest) {
        match request {
            LinkRequest::Submit(slot, op, timeout_ms, done) => {
                self.submit_to_bank(node, slot, &op, timeout_ms, Pending::Messages(done));
            }
            LinkRequest::Wake(Slot(slot)) => {
                let keyspace = bank::NAME.to_owned();
                self.queue_for_groups(node, Event::WakeService { keyspace, slot });
            }
        }
    }

    /// Returns the further delay of a task of the groups.
    pub(super) fn draw_handler_stall_ms(&mut self) -> u64 {
        if !self.options.raft_services || self.healed || !self.rng.random_ratio(1, STALL_ONE_IN) {
            return 0;
        }
        self.count("raft handler stalled");
        self.rng.random_range(100..2_500)
    }

    /// Handles the result of a request that `node` has coordinated.
    pub(super) fn bank_answered(&mut self, node: usize, id: u64, result: &Result<Bytes, Failure>) {
        let reply = result
            .as_ref()
            .map(|replies| rkv_groups::service::reply(replies));
        match self.bank.pending.remove(&id) {
            Some(Pending::Messages(done)) => {
                let reply = reply.ok().flatten();
                let is_accepted = matches!(reply, Some(ShardReply::Ready(Answer::Custom(_))));
                self.count(if is_accepted {
                    "messages accepted"
                } else {
                    "messages not accepted"
                });
                self.with(node, |_| done(reply));
            }
            Some(Pending::Call(attempt)) => {
                self.log(|| format!("call {} ends {reply:?}", attempt.number));
                let outcome = match reply {
                    Ok(Some(ShardReply::Ready(answer))) => self.outcome_of(&attempt, answer),
                    Err(Failure::NoLeader | Failure::Refused(_)) => CommandOutcome::Nothing,
                    Ok(_) | Err(Failure::Unknown) => CommandOutcome::Unknown,
                };
                self.end_attempt(attempt, outcome);
            }
            None => {}
        }
    }

    fn outcome_of(&mut self, attempt: &Attempt, answer: Answer) -> CommandOutcome {
        let reply = match answer {
            Answer::Custom(reply) => reply,
            Answer::Failed { text, .. } if text.starts_with(OVERDRAWN) => {
                return CommandOutcome::Done(text[OVERDRAWN.len()..].parse().into_iter().collect());
            }
            Answer::Failed {
                maybe_applied: false,
                ..
            } => return CommandOutcome::Nothing,
            _ => return CommandOutcome::Unknown,
        };
        let account: Account = decode(&reply, "the reply").expect("a reply is an account");
        if let Some(violation) = &account.violation
            && !self.observer.groups_are_excused()
        {
            let violation = format!("{violation}, in account {}", attempt.account);
            self.node_violation.get_or_insert(violation);
        }
        self.count("bank call done");
        let outcome = CommandOutcome::Done(vec![account.calls]);
        if self.have_transfers_ended() && matches!(attempt.command, Command::Get) {
            self.bank.audited.insert(attempt.account, account);
        }
        outcome
    }

    /// Records the outcome, or repeats a call that has a request ID. One in four is repeated
    /// although it has succeeded, as if the client had missed the reply.
    fn end_attempt(&mut self, mut attempt: Attempt, outcome: CommandOutcome) {
        let is_done = matches!(outcome, CommandOutcome::Done(_));
        let node = self.rng.random_range(0..self.nodes.len());
        if attempt.has_request_id
            && attempt.earlier_attempts + 1 < MAX_ATTEMPTS
            && (!is_done || self.rng.random_ratio(1, 4))
            && self.takes_commands(node)
            && self.has_bank(node)
        {
            self.count("bank call repeated");
            attempt.earlier_attempts += 1;
            return self.call_bank(node, attempt);
        }
        let outcome = match outcome {
            CommandOutcome::Nothing if attempt.earlier_attempts > 0 => CommandOutcome::Unknown,
            outcome => outcome,
        };
        self.bank.history.end(attempt.number, outcome);
    }

    fn is_bank_checked(&self) -> bool {
        self.options.raft_services && !self.observer.groups_are_excused()
    }

    /// Fails until the bank has reached a correct final state.
    pub(super) fn bank_has_settled(&self) -> Result<(), String> {
        match self.is_bank_checked() && self.groups_must_recover() {
            true => self
                .bank
                .audit(WALL_START_MS + self.now())
                .map_err(|why| format!("65 total: {why}")),
            false => Ok(()),
        }
    }

    pub(super) fn check_bank_history(&self) -> Result<(), String> {
        match self.is_bank_checked() {
            true => linearizability::all(&self.bank.history)
                .map_err(|why| format!("62 raft calls: {why}")),
            false => Ok(()),
        }
    }
}
