//! The budgets under which requests are evaluated, and the errors for exceeding them.
//!
//! A request first runs inline, on the driver's thread, under a small budget. If it exceeds that,
//! it has changed nothing and restarts on a worker thread under the configured limits.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rkv_resp::Reply;
use rkv_types::{Allowance, Budget, Exceeded, Limits};

use crate::request::Request;

/// Each command of a request adds this fraction of [`Limits::inline_steps`] to its inline budget,
/// so that a batch of ordinary commands is not restarted.
const STEPS_PER_COMMAND_DIVISOR: u64 = 256;
/// Maximum number of commands that add to the inline budget.
const MAX_CREDITED_COMMANDS: usize = 1_024;

/// The time limit of a batch of independent requests. Its sender splits a rejected batch, so only
/// the slow request is evaluated for the full time, and only once.
const MAX_BATCH_TIME: Duration = Duration::from_millis(250);
/// The byte limit of such a batch. A pipeline gets its replies in parts of at most this size, which
/// bounds the memory of a client that does not read them.
const MAX_BATCH_BYTES: usize = 16 << 20;

fn clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Returns the steps that the commands of `request` may take without counting as expensive.
pub(crate) fn ordinary_steps(limits: &Limits, request: &Request) -> u64 {
    let commands = request.commands.len().min(MAX_CREDITED_COMMANDS) as u64;
    (limits.inline_steps / STEPS_PER_COMMAND_DIVISOR).saturating_mul(commands)
}

/// Returns the budget for an inline attempt of this many steps.
pub(crate) fn inline(limits: &Limits, steps: u64) -> Budget {
    let allowance = Allowance {
        steps,
        time: limits.inline_time.min(limits.request_time),
        bytes: limits.request_bytes,
    };
    Budget::new(allowance, clock)
}

/// Returns the budget on a worker thread. See [`crate::EncodedRequest::into_batch`].
pub(crate) fn full(limits: &Limits, is_batch: bool) -> Budget {
    let (time, bytes) = match is_batch {
        true => (MAX_BATCH_TIME, MAX_BATCH_BYTES),
        false => (Duration::MAX, usize::MAX),
    };
    let allowance = Allowance {
        steps: u64::MAX,
        time: limits.request_time.min(time),
        bytes: limits.request_bytes.min(bytes),
    };
    Budget::new(allowance, clock)
}

/// Returns the budget for the node's own requests, which are bounded by paging and must not fail.
pub(crate) fn unlimited() -> Budget {
    let allowance = Allowance {
        steps: u64::MAX,
        time: Duration::MAX,
        bytes: usize::MAX,
    };
    Budget::new(allowance, clock)
}

/// Returns the error for a request that has exceeded a limit.
pub(crate) fn error(exceeded: Exceeded, allowance: Allowance, request: &Request) -> String {
    let Allowance { time, bytes, .. } = allowance;
    let subject = match request.is_one_script() {
        true => "script",
        false => "request",
    };
    let reason = match exceeded {
        Exceeded::Steps | Exceeded::Time => {
            format!(" after {} ms (limits.request_ms)", time.as_millis())
        }
        Exceeded::Output => {
            format!(": its writes and replies take more than {bytes} bytes (limits.request_bytes)")
        }
        Exceeded::WorkingSet => format!(
            ": it reads more than {} bytes at once (twice limits.request_bytes)",
            bytes.saturating_mul(2)
        ),
    };
    format!("ERR the {subject} was ended{reason}; none of its writes were applied")
}

/// Returns the text to append to that error if a later data format would make the request cheaper.
pub(crate) fn upgrade_advice(format: rkv_types::Format, request: &Request) -> &'static str {
    let mut commands = request.commands.iter();
    match commands.any(|args| format.is_costly_for(args)) {
        true => {
            "; after `rkv cluster upgrade`, such a command writes little however large its key is"
        }
        false => "",
    }
}

/// Returns the number of values in `reply`, and a lower bound of its encoded size. A string that is
/// shared between values counts each time.
#[inline]
pub(crate) fn reply_size(reply: &Reply) -> (u64, usize) {
    let add = |(values, bytes): (u64, usize), reply: &Reply| {
        let more = reply_size(reply);
        (values + more.0, bytes + more.1)
    };
    match reply {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => (1, bytes.len() + 6),
        Reply::Written(bytes) => (1, bytes.len()),
        Reply::Simple(text) | Reply::Error(text) => (1, text.len() + 3),
        Reply::Array(items) | Reply::Set(items) => items.iter().fold((1, 3), add),
        Reply::Map(pairs) | Reply::Keyed(pairs) | Reply::Pairs(pairs) => {
            let items = pairs.iter().flat_map(|(key, value)| [key, value]);
            items.fold((1, 3), add)
        }
        _ => (1, 3),
    }
}

#[cfg(test)]
mod tests;
