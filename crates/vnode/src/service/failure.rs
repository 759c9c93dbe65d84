//! Classifies the failures of timers and messages. A message's cause travels as the start of its
//! receiver's error text, which every release passes on.

use rkv_messages::message::Answer;
use rkv_messages::service::{HANDLER_BUSY, handler_busy};

use super::PANICKED;
use crate::reply::rejected;

/// The start of an error that the command itself has caused.
pub(crate) const HANDLER_FAILED: &str = "the handler failed: ";
/// The start of the error of a command or callback that a node refuses to run again.
pub(crate) const ABORTED: &str = "the service's own code aborted the process repeatedly";
/// The start of the reason why a busy partition accepts no message at all.
pub(crate) const NO_MESSAGES: &str = "the partition accepts no messages";

/// Why an attempt has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The receiving partition is unreachable or congested, so other messages would fail too.
    Unavailable,
    /// The handler was busy, or the cluster could not store the result.
    Transient,
    /// The handler returned an error or panicked.
    Handler,
    /// The handler aborted the process.
    Abort,
}

/// A failed attempt to run a timer or to deliver a message.
#[derive(Debug, Clone)]
pub struct Failure {
    pub(crate) cause: Cause,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn transient(text: impl Into<String>) -> Failure {
        Failure {
            cause: Cause::Transient,
            text: text.into(),
        }
    }

    /// Returns the failure that an error reply describes.
    pub(crate) fn of_error(text: &str) -> Failure {
        let busy_reason = text.strip_prefix(HANDLER_BUSY);
        let cause = if text.starts_with(ABORTED) {
            Cause::Abort
        } else if text.starts_with(HANDLER_FAILED) || text.starts_with(PANICKED) {
            Cause::Handler
        } else if busy_reason.is_some_and(|reason| reason.starts_with(NO_MESSAGES)) {
            Cause::Unavailable
        } else {
            Cause::Transient
        };
        let text = text.to_owned();
        Failure { cause, text }
    }

    /// Interprets the reply of the service `receiver` to a message.
    pub(crate) fn check_delivery(receiver: &str, reply: Option<Answer>) -> Result<(), Failure> {
        match reply {
            Some(Answer::Custom(_)) => Ok(()),
            Some(Answer::Failed { text, .. }) => Err(Failure {
                text: format!("'{receiver}' replied: {text}"),
                ..Failure::of_error(&text)
            }),
            _ => Err(Failure {
                cause: Cause::Unavailable,
                text: format!("'{receiver}' is unavailable"),
            }),
        }
    }
}

/// Returns the reply to a command whose handler could not be created or activated. An error may be
/// temporary, whereas a panic fails a call in the same way wherever it occurs.
pub(crate) fn activation_failure(text: String) -> Answer {
    match text.contains(PANICKED) {
        true => rejected(text),
        false => handler_busy(&text),
    }
}

/// Returns the warning about a timer or message that its handler has rejected. It follows the name
/// of the service.
pub(crate) fn describe_rejection(key: &[u8], error: &str) -> String {
    let key = key.escape_ascii();
    format!("rejected a timer or message for the key '{key}'; dropping it: {error}")
}
