//! Commands that this crate evaluates itself, because they concern all keys or other commands.

use std::sync::LazyLock;

use bytes::Bytes;
use rkv_changes::Endpoint;
use rkv_messages::service::raft::OpClass;
use rkv_resp::names::Names;
use rkv_resp::{CommandError, Name};

/// A keyspace-level command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyspaceCommand {
    /// FLUSHDB and FLUSHALL: deletes all keys.
    Flush,
    /// DBSIZE: counts the keys.
    Count,
    /// Returns the [`crate::MemoryStatus`] of each shard.
    MemoryStatus,
    /// Compares and sets the position of an import; see [`crate::evaluate::import`].
    ImportStep,
    /// Returns that position.
    ImportPosition,
    /// EVAL, FCALL and their variants; see [`crate::request::script_call`].
    Script {
        /// Whether the script is named by its digest or the function by its name, which cannot be
        /// resolved here.
        is_digest: bool,
        /// It may not write.
        only_reads: bool,
        /// Whether the last argument holds the user's ACL rules; see [`limited`].
        is_limited: bool,
        /// Whether it calls a function.
        is_function: bool,
    },
    /// WATCH: returns a token for EXEC; see [`crate::Request::unless_changed`].
    Watch,
    /// UNWATCH within MULTI, which has no effect.
    Unwatch,
    /// A WATCH condition. Its arguments are the number of guarded commands, the token and the keys.
    Watched,
    /// GET from any replica's applied state.
    Stale,
    /// Reads the changed keys; see [`crate::request::invalidations::Poll`].
    Changes,
    /// A request of a change log's consumer; see [`crate::Request::to_endpoint`].
    Endpoint(Endpoint),
    /// Returns the calls of the request's scripts; see [`crate::ScriptTrace`].
    Trace,
    /// A request about a snapshot; see [`crate::export::frozen`].
    Snapshot(SnapshotOp),
    /// PUBLISH and SPUBLISH: the message is returned to the coordinator with the replies.
    Publish {
        /// SPUBLISH
        is_sharded: bool,
    },
    /// TIME: returns the entry's time.
    Time,
    /// PING
    Ping,
    /// ECHO
    Echo,
    /// A request to a custom state machine; see [`crate::machine::MachineCall`].
    Machine(MachineOp),
    /// An operation of a Raft service; see [`crate::service`].
    Service(OpClass),
}

/// An operation on a state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MachineOp {
    /// Apply a command.
    Write,
    /// Evaluate a query.
    Read,
    /// Evaluate a query on any replica.
    Stale,
    /// Return a page of states; see [`crate::machine::backup`].
    Export,
    /// Replace a state.
    Restore,
    /// Like `Read`, but only if the key exists.
    ReadExisting,
    /// Like `Stale`, but only if the key exists.
    StaleExisting,
    /// List the first keys of a range.
    Keys,
    /// Apply a command to the first keys of a range.
    WriteAll,
    /// Return the leader.
    Leader,
    /// Transfer leadership.
    HandOver,
}

impl MachineOp {
    /// Returns the internal command name, which no client command has.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            MachineOp::Write => "machine|write",
            MachineOp::Read => "machine|read",
            MachineOp::Stale => "machine|stale",
            MachineOp::Export => "machine|export",
            MachineOp::Restore => "machine|restore",
            MachineOp::ReadExisting => "machine|read-existing",
            MachineOp::StaleExisting => "machine|stale-existing",
            MachineOp::Keys => "machine|keys",
            MachineOp::WriteAll => "machine|write-all",
            MachineOp::Leader => "machine|leader",
            MachineOp::HandOver => "machine|hand-over",
        }
    }

    /// Returns whether the request has an encoded range in place of a key.
    pub(crate) fn has_range(self) -> bool {
        matches!(self, MachineOp::Keys | MachineOp::WriteAll)
    }

    /// Returns whether any replica may serve it.
    pub(crate) fn is_stale(self) -> bool {
        matches!(self, MachineOp::Stale | MachineOp::StaleExisting)
    }

    const fn row(self) -> (&'static str, i32, KeyspaceCommand) {
        (self.name(), 4, KeyspaceCommand::Machine(self))
    }
}

/// Returns the internal command name of an endpoint.
pub(crate) const fn endpoint_name(endpoint: Endpoint) -> &'static str {
    match endpoint {
        Endpoint::Log => "changes|log",
        Endpoint::MirrorRead => "mirror|read",
        Endpoint::MirrorWrite => "mirror|write",
    }
}

const fn endpoint_row(endpoint: Endpoint) -> Row {
    (
        endpoint_name(endpoint),
        3,
        KeyspaceCommand::Endpoint(endpoint),
    )
}

/// Returns the internal command name of a service's operations. Their arguments are the slot and
/// the encoded operation.
pub(crate) const fn service_command_name(class: OpClass) -> &'static str {
    match class {
        OpClass::Command => "service|command",
        OpClass::Query => "service|query",
        OpClass::Admin => "service|admin",
    }
}

const fn service_row(class: OpClass) -> Row {
    (
        service_command_name(class),
        3,
        KeyspaceCommand::Service(class),
    )
}

const EVAL: KeyspaceCommand = script(false, false);
const EVAL_RO: KeyspaceCommand = script(false, true);
const EVALSHA: KeyspaceCommand = script(true, false);
const EVALSHA_RO: KeyspaceCommand = script(true, true);
const FCALL: KeyspaceCommand = function(true, false, false);
const FCALL_RO: KeyspaceCommand = function(true, true, false);

const fn script(is_digest: bool, only_reads: bool) -> KeyspaceCommand {
    KeyspaceCommand::Script {
        is_digest,
        only_reads,
        is_limited: false,
        is_function: false,
    }
}

const fn limited_script(only_reads: bool) -> KeyspaceCommand {
    KeyspaceCommand::Script {
        is_digest: false,
        only_reads,
        is_limited: true,
        is_function: false,
    }
}

const fn function(is_digest: bool, only_reads: bool, is_limited: bool) -> KeyspaceCommand {
    KeyspaceCommand::Script {
        is_digest,
        only_reads,
        is_limited,
        is_function: true,
    }
}

/// Internal command names. Versions that do not know them reject them.
const LIMITED: &str = "eval|limited";
const LIMITED_RO: &str = "eval_ro|limited";
pub(crate) const FUNCTION: &str = "fcall|resolved";
pub(crate) const FUNCTION_RO: &str = "fcall_ro|resolved";
const LIMITED_FUNCTION: &str = "fcall|limited";
const LIMITED_FUNCTION_RO: &str = "fcall_ro|limited";

/// Rewrites EVAL, EVAL_RO or a resolved function call so that it is restricted by these ACL rules.
/// Returns other commands unchanged.
pub fn limited(args: &[Bytes], rules: impl FnOnce() -> String) -> Vec<Bytes> {
    let name = match args.first() {
        Some(name) if name.eq_ignore_ascii_case(b"eval") => LIMITED,
        Some(name) if name.eq_ignore_ascii_case(b"eval_ro") => LIMITED_RO,
        Some(name) if name == FUNCTION => LIMITED_FUNCTION,
        Some(name) if name == FUNCTION_RO => LIMITED_FUNCTION_RO,
        _ => return args.to_vec(),
    };
    let mut args = args.to_vec();
    args[0] = Bytes::from_static(name.as_bytes());
    args.push(rules().into());
    args
}

/// The commands that the command table assigns to this crate.
const DECLARED: &[(&str, KeyspaceCommand)] = {
    use KeyspaceCommand::{Count, Echo, Flush, Ping, Publish, Time, Unwatch, Watch};
    rkv_resp::command_table!(raft_group)
};

/// Commands that only nodes send.
const INTERNAL: &[Row] = &[
    (LIMITED, -4, limited_script(false)),
    (LIMITED_RO, -4, limited_script(true)),
    (FUNCTION, -4, function(false, false, false)),
    (FUNCTION_RO, -4, function(false, true, false)),
    (LIMITED_FUNCTION, -5, function(false, false, true)),
    (LIMITED_FUNCTION_RO, -5, function(false, true, true)),
    (KeyspaceCommand::WATCHED, -2, KeyspaceCommand::Watched),
    (KeyspaceCommand::STALE, 2, KeyspaceCommand::Stale),
    (
        KeyspaceCommand::MEMORY_STATUS,
        1,
        KeyspaceCommand::MemoryStatus,
    ),
    (KeyspaceCommand::IMPORT_STEP, 3, KeyspaceCommand::ImportStep),
    (
        KeyspaceCommand::IMPORT_POSITION,
        1,
        KeyspaceCommand::ImportPosition,
    ),
    (KeyspaceCommand::CHANGES, 2, KeyspaceCommand::Changes),
    (KeyspaceCommand::TRACE, 2, KeyspaceCommand::Trace),
    endpoint_row(Endpoint::Log),
    endpoint_row(Endpoint::MirrorRead),
    endpoint_row(Endpoint::MirrorWrite),
    SnapshotOp::Locate.row(),
    SnapshotOp::Open.row(),
    SnapshotOp::HoldAndOpen.row(),
    SnapshotOp::Confirm.row(),
    SnapshotOp::Page.row(),
    SnapshotOp::Read.row(),
    SnapshotOp::Renew.row(),
    SnapshotOp::Close.row(),
    MachineOp::Write.row(),
    MachineOp::Read.row(),
    MachineOp::Stale.row(),
    MachineOp::Export.row(),
    MachineOp::Restore.row(),
    MachineOp::ReadExisting.row(),
    MachineOp::StaleExisting.row(),
    MachineOp::Keys.row(),
    MachineOp::WriteAll.row(),
    MachineOp::Leader.row(),
    MachineOp::HandOver.row(),
    service_row(OpClass::Command),
    service_row(OpClass::Query),
    service_row(OpClass::Admin),
];

impl KeyspaceCommand {
    /// The internal command name of a WATCH condition.
    pub(crate) const WATCHED: &str = "watch|unchanged";

    /// The internal command name of a stale read.
    pub(crate) const STALE: &str = "get|stale";

    /// The internal command name of a query for the memory status.
    pub(crate) const MEMORY_STATUS: &str = "maxmemory|status";

    /// The internal command name of a step of an import.
    pub(crate) const IMPORT_STEP: &str = "import|step";

    /// The internal command name of a query for the position of an import.
    pub(crate) const IMPORT_POSITION: &str = "import|position";

    /// The internal command name of a poll for changes.
    pub(crate) const CHANGES: &str = "changes|poll";

    /// The internal command name of a request for a script trace.
    pub(crate) const TRACE: &str = "script|trace";

    /// Replaces the count in a WATCH condition that holds.
    pub(crate) const HELD: &[u8] = b"held";

    /// Looks up the command by its name.
    pub(crate) fn find(args: &[Bytes]) -> Option<KeyspaceCommand> {
        row(args).map(|(_, _, command)| command)
    }

    /// Whether it may write.
    pub(crate) fn writes(self) -> bool {
        match self {
            KeyspaceCommand::Flush | KeyspaceCommand::Machine(MachineOp::Restore) => true,
            KeyspaceCommand::ImportStep | KeyspaceCommand::Endpoint(Endpoint::MirrorWrite) => true,
            KeyspaceCommand::Script { only_reads, .. } => !only_reads,
            KeyspaceCommand::Machine(op) => matches!(op, MachineOp::Write | MachineOp::WriteAll),
            KeyspaceCommand::Service(class) => class != OpClass::Query,
            _ => false,
        }
    }

    /// Returns whether it must not be batched with other clients' commands, because it depends on
    /// preceding commands or its reply carries extra data.
    pub(crate) fn stands_alone(self) -> bool {
        matches!(
            self,
            KeyspaceCommand::Watch
                | KeyspaceCommand::Watched
                | KeyspaceCommand::Publish { .. }
                | KeyspaceCommand::Stale
                | KeyspaceCommand::MemoryStatus
                | KeyspaceCommand::ImportStep
                | KeyspaceCommand::ImportPosition
                | KeyspaceCommand::Changes
                | KeyspaceCommand::Endpoint(_)
                | KeyspaceCommand::Snapshot(_)
                | KeyspaceCommand::Trace
                | KeyspaceCommand::Machine(_)
                | KeyspaceCommand::Service(OpClass::Query | OpClass::Admin)
        )
    }

    /// Returns whether any node serves it locally outside a transaction.
    pub(crate) fn is_anywhere(self) -> bool {
        matches!(
            self,
            KeyspaceCommand::Publish { .. }
                | KeyspaceCommand::Time
                | KeyspaceCommand::Ping
                | KeyspaceCommand::Echo
        )
    }

    /// Checks the number of arguments.
    pub(crate) fn check(self, args: &[Bytes]) -> Result<(), CommandError> {
        let Some((name, arity, _)) = row(args) else {
            return Ok(());
        };
        let min = arity.unsigned_abs() as usize;
        match args.len() == min || arity < 0 && args.len() > min {
            true => Ok(()),
            false => Err(CommandError::WrongArity(name)),
        }
    }
}

type Row = (&'static str, i32, KeyspaceCommand);

static BY_NAME: LazyLock<Names<Row>> = LazyLock::new(|| {
    let declared = DECLARED.iter();
    let declared = declared.map(|&(name, command)| (name, Name::of(name).spec().arity, command));
    let rows = declared.chain(INTERNAL.iter().copied());
    Names::new(rows.map(|row| (row.0, row)))
});

fn row(args: &[Bytes]) -> Option<Row> {
    BY_NAME.find(args.first()?)
}

/// A request about a snapshot. Its arguments are the snapshot's ID and one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotOp {
    Locate,
    Open,
    HoldAndOpen,
    Confirm,
    Page,
    Read,
    Renew,
    Close,
}

impl SnapshotOp {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            SnapshotOp::Locate => "snapshot|locate",
            SnapshotOp::Open => "snapshot|open",
            SnapshotOp::HoldAndOpen => "snapshot|hold-and-open",
            SnapshotOp::Confirm => "snapshot|confirm",
            SnapshotOp::Page => "snapshot|page",
            SnapshotOp::Read => "snapshot|read",
            SnapshotOp::Renew => "snapshot|renew",
            SnapshotOp::Close => "snapshot|close",
        }
    }

    const fn row(self) -> (&'static str, i32, KeyspaceCommand) {
        (self.name(), 3, KeyspaceCommand::Snapshot(self))
    }

    /// Returns whether it goes to the snapshot's [`Holder`](super::Holder). Otherwise it goes to
    /// the leader of the slot with which its value starts.
    pub(crate) fn is_for_holder(self) -> bool {
        use SnapshotOp::{Close, Page, Read, Renew};
        matches!(self, Page | Read | Renew | Close)
    }
}
