//! Records the calls of clients and every execution of a command, whether or not it commits.
//!
//! A counter stores the ID of the execution that last incremented it, and the journal has the ID
//! that this execution read. A stored value thus identifies all the increments that it includes.
//!
//! ```text
//! stored value --> execution 9 --read--> execution 4 --read--> no entry       the count is 2
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_messages::message::{Answer, ServiceId};
use rkv_messages::service::unpack;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use super::{counters, sets};

/// Precedes the execution's ID in a reply or an error.
const REPLY_PREFIX: &str = "execution ";

pub(crate) type SharedJournal = Arc<Mutex<Journal>>;

/// An index into [`Journal::calls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CallNumber(pub(crate) usize);

impl CallNumber {
    /// Returns the key that only this call writes, in the slot of the hash tag `tag`.
    pub(crate) fn unique_key(self, tag: &str) -> String {
        format!("{tag}{}", self.0)
    }
}

/// An index into [`Journal::executions`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ExecutionId(pub(crate) usize);

impl ExecutionId {
    /// Returns the text of this execution's reply or error.
    pub(crate) fn to_reply(self) -> String {
        format!("{REPLY_PREFIX}{}", self.0)
    }

    /// Returns the execution that produced `answer`. `None` if the framework produced it.
    pub(crate) fn of_answer(answer: &Answer) -> Option<ExecutionId> {
        let text: String = match answer {
            Answer::Custom(reply) => unpack(reply)?,
            Answer::Failed { text, .. } => text.clone(),
            _ => return None,
        };
        text.strip_prefix(REPLY_PREFIX)?
            .parse()
            .ok()
            .map(ExecutionId)
    }
}

/// The operation of a command. Those from `Increment` on also increment the key's counter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Adds the call's number to a set, unless it is a member.
    AddMember,
    /// Creates a unique key unless it is present.
    Create,
    /// Writes a unique key, on fallbacks if necessary.
    SloppyInsert {
        w: Option<u8>,
    },
    Read,
    /// Reads the counter and returns an error.
    Reject,
    /// Compares the whole cache with a scan of the partition.
    Scan,
    Increment,
    /// Carries a request ID.
    IncrementOnce,
    /// Replies from a future.
    Defer,
    /// Starts a background future.
    Spawn,
    /// Sets a timer, which replaces the key's timer of that name.
    Schedule {
        name: String,
        after_ms: u64,
    },
    Cancel {
        name: String,
    },
    /// The command of a timer. Also writes its call's unique key.
    Fire {
        name: String,
    },
    /// Sets a timer whose command is `Abort`.
    ScheduleAbort {
        after_ms: u64,
    },
    /// Aborts the process.
    Abort,
    /// Sends a message to another counter.
    Send {
        to: String,
    },
    /// The command of a message. Also writes its call's unique key.
    Receive {
        sender: ExecutionId,
    },
}

impl Operation {
    /// Returns the name of the variant.
    pub(crate) fn name(&self) -> String {
        format!("{self:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect()
    }

    pub(crate) fn service(&self) -> ServiceId {
        match self {
            Operation::AddMember => sets::ID,
            _ => counters::ID,
        }
    }

    /// Returns whether the client repeats the call until it succeeds.
    pub(crate) fn is_retried(&self) -> bool {
        matches!(
            self,
            Operation::AddMember | Operation::Create | Operation::IncrementOnce
        )
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Operation::Read | Operation::Reject | Operation::Scan)
    }

    pub(crate) fn is_sloppy(&self) -> bool {
        matches!(self, Operation::SloppyInsert { .. })
    }
}

/// A command of either service. A timer or message has the number of the call that created it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ServiceCommand {
    pub(crate) call: CallNumber,
    pub(crate) operation: Operation,
}

/// The result of a call, as its client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    Unknown,
    NotApplied,
    Acknowledged(ExecutionId),
}

/// A client's call, with all its attempts.
#[derive(Debug, Clone)]
pub(crate) struct ClientCall {
    pub(crate) key: String,
    pub(crate) operation: Operation,
    pub(crate) outcome: CallOutcome,
    /// The value in the last reply for its key before the call began.
    pub(crate) preceding_value: Option<ExecutionId>,
}

impl ClientCall {
    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, CallOutcome::Acknowledged(_))
    }
}

/// An execution's access to its key.
#[derive(Debug)]
pub(crate) enum Access {
    /// It read this value, and wrote nothing.
    Read(Option<ExecutionId>),
    /// It replaced this value with its own ID.
    Replaced(Option<ExecutionId>),
    /// It left the set with these members.
    Members(BTreeSet<CallNumber>),
}

/// One execution of a command.
#[derive(Debug)]
pub(crate) struct Execution {
    pub(crate) node: NodeName,
    pub(crate) key: String,
    pub(crate) command: ServiceCommand,
    pub(crate) access: Access,
}

/// An event that the checks examine at the end of the step.
#[derive(Debug)]
pub(crate) enum Observation {
    Executed(ExecutionId),
    /// The execution's reply, error or message has left its vnode, or its future has started.
    Output(ExecutionId),
    /// A handler has aborted this node, whose abort journal had this content.
    Abort(NodeName, Vec<u8>),
    /// A handler has detected the violation of an invariant.
    Violation(String),
}

/// The history of a run's services.
#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) calls: Vec<ClientCall>,
    pub(crate) executions: Vec<Execution>,
    pub(crate) unchecked: Vec<Observation>,
    /// The calls of which an attempt has ended without a reply.
    pub(crate) unanswered: BTreeSet<CallNumber>,
    /// The value in the last reply for each key.
    pub(crate) acknowledged_values: BTreeMap<String, ExecutionId>,
}

impl Journal {
    /// Returns the number of acknowledged calls that write.
    pub(crate) fn acknowledged_writes(&self) -> u64 {
        let writes = self
            .calls
            .iter()
            .filter(|call| !call.operation.is_read_only());
        writes.filter(|call| call.is_acknowledged()).count() as u64
    }

    pub(crate) fn record(&mut self, execution: Execution) -> ExecutionId {
        let id = ExecutionId(self.executions.len());
        self.executions.push(execution);
        self.unchecked.push(Observation::Executed(id));
        id
    }

    /// Records that a client has received the reply of execution `id`.
    pub(crate) fn record_acknowledgement(&mut self, number: CallNumber, id: ExecutionId) {
        self.calls[number.0].outcome = CallOutcome::Acknowledged(id);
        if let Some(value) = self.value_after(id) {
            let key = self.executions[id.0].key.clone();
            self.acknowledged_values.insert(key, value);
        }
    }

    /// Records that `answer` leaves a vnode, if a command produced it.
    pub(crate) fn record_answer(&mut self, answer: &Answer) {
        self.unchecked
            .extend(ExecutionId::of_answer(answer).map(Observation::Output));
    }

    /// Returns the value of the key after an execution. `None` for a missing key or a set.
    pub(crate) fn value_after(&self, id: ExecutionId) -> Option<ExecutionId> {
        match self.executions[id.0].access {
            Access::Read(value) => value,
            Access::Replaced(_) => Some(id),
            Access::Members(_) => None,
        }
    }

    /// Returns the writes that led to `value`, starting with the last.
    pub(crate) fn lineage(&self, value: ExecutionId) -> impl Iterator<Item = ExecutionId> {
        std::iter::successors(Some(value), |id| match self.executions[id.0].access {
            Access::Replaced(previous) => previous,
            _ => None,
        })
    }

    /// Describes an execution for a trace or a violation.
    pub(crate) fn describe(&self, id: ExecutionId) -> String {
        let Execution {
            node, key, command, ..
        } = &self.executions[id.0];
        let ServiceCommand { call, operation } = command;
        format!(
            "execution {} (call {}, {operation:?} of {key} at {node})",
            id.0, call.0
        )
    }
}
