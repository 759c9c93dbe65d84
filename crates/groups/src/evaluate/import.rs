//! The importing state of a keyspace, in which it mirrors a running Redis server.
//!
//! An importer's request is a *step*: it compares the keyspace's position with the one that it
//! expects, runs its commands, and stores the next position, all in one log entry. A repeated step,
//! or that of a second importer, therefore changes nothing. The empty position means that no import
//! is in progress, so steps also begin and end an import.
//!
//! While a keyspace has a position, other clients cannot write, and the leader does not expire,
//! evict or split. Only the log decides this, so it needs no change to the ring.

use bytes::Bytes;
use rkv_resp::{Protocol, Reply};
use rkv_ring::slot::SLOTS;
use rkv_types::{Format, ReadError, Table, import_position};

use super::EvalContext;
use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::{Replies, Request};

/// The error for a write by any client but the importer.
pub(crate) const READ_ONLY: &str = "READONLY this database is being imported from another server; \
    it accepts writes after `rkv import --cut-over` or `rkv import --abandon`";

/// How an import affects an evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportRole {
    /// No import is in progress.
    None,
    /// An import is in progress, and the request comes from another client.
    Reader,
    /// The request is a step.
    Importer,
}

impl ImportRole {
    /// Returns the role of an ordinary client.
    pub(crate) fn of_client(is_importing: bool) -> ImportRole {
        match is_importing {
            true => ImportRole::Reader,
            false => ImportRole::None,
        }
    }
}

/// The reason why a step was not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepRefusal {
    /// The keyspace has this position, and not the expected one.
    Position(String),
    /// An import cannot begin, because the keyspace has this many keys.
    NotEmpty(u64),
    /// An import cannot begin, because the keyspace may have several shards.
    Sharded,
    /// An import cannot begin, because the group has not switched to data format 2.
    OldFormat,
    /// The command with this index failed with this error.
    Command(usize, String),
}

impl StepRefusal {
    fn text(&self) -> String {
        match self {
            StepRefusal::Position(position) => format!("IMPORT position {position}"),
            StepRefusal::NotEmpty(keys) => format!("IMPORT not-empty {keys}"),
            StepRefusal::Sharded => "IMPORT sharded ".to_owned(),
            StepRefusal::OldFormat => "IMPORT old-format ".to_owned(),
            StepRefusal::Command(at, error) => format!("IMPORT {at} {error}"),
        }
    }

    /// Parses the text of a [`Failure::Refused`](crate::Failure::Refused); `None` if the request
    /// was refused for another reason.
    pub fn parse(text: &str) -> Option<StepRefusal> {
        Some(match text.strip_prefix("IMPORT ")?.split_once(' ')? {
            ("position", position) => StepRefusal::Position(position.to_owned()),
            ("not-empty", keys) => StepRefusal::NotEmpty(keys.parse().ok()?),
            ("sharded", _) => StepRefusal::Sharded,
            ("old-format", _) => StepRefusal::OldFormat,
            (at, error) => StepRefusal::Command(at.parse().ok()?, error.to_owned()),
        })
    }
}

impl Request {
    /// Returns a step of an import. Its first reply precedes those to `commands`.
    pub fn import_step(expected: String, next: String, commands: Vec<Vec<Bytes>>) -> Request {
        let name = Bytes::from_static(KeyspaceCommand::IMPORT_STEP.as_bytes());
        let step = vec![name, expected.into(), next.into()];
        Request {
            protocol: Protocol::Resp2,
            commands: [step].into_iter().chain(commands).collect(),
            waits_ms: None,
        }
    }

    /// Returns the request for a keyspace's import position. The reply is a bulk string.
    pub fn import_position() -> Request {
        let name = Bytes::from_static(KeyspaceCommand::IMPORT_POSITION.as_bytes());
        Request::single(vec![name])
    }

    /// Returns the expected and the next position if this is a step.
    pub(crate) fn import_positions(&self) -> Option<(&Bytes, &Bytes)> {
        match &self.commands.first()?[..] {
            [name, expected, next] if name == KeyspaceCommand::IMPORT_STEP => {
                Some((expected, next))
            }
            _ => None,
        }
    }

    /// Returns whether a command, other than one in a script, may write.
    pub(super) fn writes_outside_scripts(&self) -> bool {
        self.commands
            .iter()
            .any(|args| match KeyspaceCommand::find(args) {
                Some(command) => command == KeyspaceCommand::Flush,
                None => rkv_types::command::find(args).is_ok_and(|spec| spec.writes),
            })
    }
}

/// Returns the reply to [`Request::import_position`].
pub(crate) fn position_reply(table: &dyn Table) -> Result<Reply, ReadError> {
    Ok(Reply::Bulk(import_position(table)?.unwrap_or_default()))
}

/// Returns the role in which `request` runs. Fails with the error for the whole request, so that a
/// transaction stays atomic.
pub(crate) fn admit(
    request: &Request,
    table: &dyn Table,
    context: &EvalContext,
) -> Result<ImportRole, String> {
    let stored = || import_position(table).map_err(|error| format!("ERR {error}"));
    let Some((expected, _)) = request.import_positions() else {
        return match context.import {
            ImportRole::Reader if request.only_reads() => Ok(ImportRole::Reader),
            // A leader that failed to read the position assumes that there is one.
            ImportRole::Reader if stored()?.is_none() => Ok(ImportRole::None),
            ImportRole::Reader if request.writes_outside_scripts() => Err(READ_ONLY.to_owned()),
            role => Ok(role),
        };
    };
    let position = stored()?.unwrap_or_default();
    let rejection = if position != expected {
        StepRefusal::Position(String::from_utf8_lossy(&position).into_owned())
    } else if !position.is_empty() {
        return Ok(ImportRole::Importer);
    } else if context.slots != (0, SLOTS) || context.may_split {
        StepRefusal::Sharded
    } else if context.format < Format::V2 {
        StepRefusal::OldFormat
    } else if context.keys > 0 {
        StepRefusal::NotEmpty(context.keys.unsigned_abs())
    } else {
        return Ok(ImportRole::Importer);
    };
    Err(rejection.text())
}

/// Fails if one of the encoded replies to a step is an error. The source has executed every command
/// successfully, so the two datasets would differ.
pub(crate) fn check_replies(replies: &[u8]) -> Result<(), String> {
    // The first reply is that to the step itself.
    for (at, reply) in Replies::each(replies).skip(1).enumerate() {
        // Each chunk of a large stream creates its consumer groups.
        if let Some(error) = reply.strip_prefix(b"-")
            && !error.starts_with(b"BUSYGROUP")
        {
            let error = String::from_utf8_lossy(error.trim_ascii_end()).into_owned();
            return Err(StepRefusal::Command(at, error).text());
        }
    }
    Ok(())
}
