//! An operator's requests to one partition of a service. They run none of the service's code.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use rkv_ring::Slot;
use serde::{Deserialize, Serialize};

use crate::coverage::Cursor;

/// The operation of [`VnodeRequest::Admin`](super::VnodeRequest::Admin).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminOp {
    /// Applies `action` to stored timers and messages, on the executor.
    Commands {
        action: CommandAction,
        selection: Selection,
    },
    /// Deletes the entry of this key, on the executor.
    DropEntry(Bytes),
    /// Lets the receiving replica serve without the entries on owners that do not run the service.
    AcceptLoss,
    /// Has the receiving node forget that the service has aborted it.
    ForgetAborts,
}

/// What happens to the selected timers and messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandAction {
    List,
    /// Forgets their failures. A dead letter becomes due.
    Retry,
    Drop,
}

/// Selects timers and messages of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    One(CommandId),
    /// A page of all of them, or of the dead letters.
    Page {
        from: Cursor,
        is_dead_only: bool,
    },
}

/// The reply to an [`AdminOp`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AdminPage {
    /// The selected commands, as they were before the action.
    pub commands: Vec<StoredCommand>,
    /// Whether an entry was dropped, or a loss accepted.
    pub has_changed: bool,
    /// The start of the next page, which may be in the next partition.
    pub next: Cursor,
}

/// A stored timer or message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCommand {
    pub id: CommandId,
    /// The key on which it runs.
    pub key: Bytes,
    pub kind: CommandKind,
    /// The Unix time in milliseconds of its next attempt. `None` if it waits for an operator.
    pub due_ms: Option<u64>,
    /// The number of its failed attempts.
    pub attempts: u32,
    /// The last error of a dead letter. `None` for any other command.
    pub error: Option<String>,
}

/// Distinguishes timers from messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandKind {
    Timer { name: Bytes },
    Message { receiver: String },
}

/// Identifies a stored timer or message within its service. Its text form is hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommandId {
    pub slot: Slot,
    /// The byte that marks timers or messages in a store key.
    pub kind: u8,
    /// The store key after its header.
    pub suffix: Bytes,
}

impl fmt::Display for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}{:02x}", self.slot.0, self.kind)?;
        self.suffix
            .iter()
            .try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The error for a text that is no [`CommandId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not the ID of a timer or message; `rkv service list` shows the IDs")]
pub struct InvalidCommandId;

impl FromStr for CommandId {
    type Err = InvalidCommandId;

    fn from_str(text: &str) -> Result<CommandId, InvalidCommandId> {
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let byte = |pair: &[u8]| match *pair {
            [high, low] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
            _ => None,
        };
        let bytes: Option<Vec<u8>> = text.trim().as_bytes().chunks(2).map(byte).collect();
        let Some([high, low, kind, suffix @ ..]) = bytes.as_deref() else {
            return Err(InvalidCommandId);
        };
        let slot = Slot::try_from(u16::from_be_bytes([*high, *low]));
        Ok(CommandId {
            slot: slot.map_err(|_| InvalidCommandId)?,
            kind: *kind,
            suffix: Bytes::copy_from_slice(suffix),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_survives_its_text_form_and_no_prefix_is_mistaken_for_it() {
        let mut random = 1_u64;
        for length in 0..200 {
            let mut next = || {
                random = random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (random >> 50) as u16
            };
            let id = CommandId {
                slot: Slot(next()),
                kind: next() as u8,
                suffix: (0..length).map(|_| next() as u8).collect(),
            };
            let text = id.to_string();
            assert_eq!(
                format!(" {}\r\n", text.to_uppercase()).parse(),
                Ok(id.clone())
            );
            assert!((0..text.len()).all(|end| text[..end].parse() != Ok(id.clone())));
        }
        for text in ["", "0001", "ffff01", "00010g", "0001é", "+1+1+1"] {
            assert_eq!(text.parse::<CommandId>(), Err(InvalidCommandId), "{text}");
        }
    }
}
