//! Errors for invalid requests.
//!
//! Where Redis 7 has the same error, the text matches byte for byte, because clients and their test
//! suites match on it. Quorum failures are reported elsewhere.

use thiserror::Error;

use crate::Reply;
#[doc(hidden)]
pub use crate::compat::error_names::*;

/// The reason that a request was rejected. The text starts with the Redis error code.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommandError {
    /// The command does not exist.
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    UnknownCommand {
        /// The first 128 bytes of the command name.
        name: String,
        /// The arguments, each quoted and followed by a space; about 128 bytes in total.
        args: String,
    },
    /// The container command has no such subcommand.
    #[error("ERR unknown subcommand '{subcommand}'. Try {container} HELP.")]
    UnknownSubcommand {
        /// The first 128 bytes of the subcommand name.
        subcommand: String,
        /// The command, in upper case.
        container: String,
    },
    /// Too few or too many arguments for the command of this name.
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArity(&'static str),
    /// NOVALUES in another command of the SCAN family.
    #[error("ERR NOVALUES option can only be used in HSCAN")]
    NoValuesOutsideHscan,
    /// EXEC with arguments. This aborts the transaction, as in Redis.
    #[error(
        "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command"
    )]
    ExecArity,
    /// EXEC of a transaction in which a command was rejected when it was queued.
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    /// EXEC of a transaction that may depend on a rejected WATCH. On a shared connection, the WATCH
    /// may have come from another caller.
    #[error(
        "EXECABORT Transaction discarded because this connection asked for a WATCH earlier, which is not supported on this \
         keyspace; retry if the transaction does not depend on WATCH"
    )]
    ExecBehindWatch,
    /// EXEC or DISCARD outside of a transaction.
    #[error("ERR {0} without MULTI")]
    WithoutMulti(&'static str),
    /// MULTI in a transaction.
    #[error("ERR MULTI calls can not be nested")]
    NestedMulti,
    /// WATCH in a transaction.
    #[error("ERR WATCH inside MULTI is not allowed")]
    WatchInMulti,
    /// WATCH on an eventual keyspace.
    #[error(
        "ERR WATCH works on Raft keyspaces only (use SELECT 1): this keyspace cannot detect \
         concurrent changes; the next transaction is discarded unless you send UNWATCH first{STANDALONE_ADVICE}"
    )]
    NoWatch,
    /// A command that would leave a gap in EXEC's reply.
    #[error("ERR {0} inside MULTI is not allowed: every queued command must produce a reply")]
    NotInMulti(&'static str),
    /// The queued commands exceed this many bytes.
    #[error("ERR the transaction exceeds {0} bytes (limits.request_bytes); none of it is executed")]
    LargeTransaction(usize),
    /// Unknown or mutually exclusive options.
    #[error("ERR syntax error")]
    Syntax,
    /// An invalid option of an `RKV.` command.
    #[error("ERR syntax error at '{option}', usage: {usage}")]
    Usage {
        /// The first 128 bytes of the option.
        option: String,
        /// The command's name and arguments.
        usage: String,
    },
    /// An argument is not a valid integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The result would overflow a signed 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// DECRBY with `i64::MIN`, which cannot be negated.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    /// A timeout is not a valid number of milliseconds.
    #[error("ERR timeout is not an integer or out of range")]
    NotTimeout,
    /// The named command was given a TTL that is not positive or that overflows.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(&'static str),
    /// EXPIRE with an unknown option.
    #[error("ERR Unsupported option {0}")]
    ExpireOption(String),
    /// EXPIRE with NX and one of XX, GT or LT.
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    ExpireNx,
    /// EXPIRE with both GT and LT.
    #[error("ERR GT and LT options at the same time are not compatible")]
    ExpireGtLt,
    /// A Redis command that this keyspace does not support.
    #[error("ERR {name} {text}{}", standalone_advice(text))]
    Refused {
        /// The command name, in upper case.
        name: String,
        /// The reason and the remedy.
        text: &'static str,
    },
    /// A cluster command in standalone mode.
    #[error("ERR This instance has cluster support disabled")]
    ClusterDisabled,
    /// A database that is not configured.
    #[error("ERR DB index is out of range")]
    DbIndex,
    /// An invalid slot number.
    #[error("ERR Invalid slot")]
    Slot,
    /// An invalid slot number or key count.
    #[error("ERR Invalid slot or number of keys")]
    SlotOrNumber,
    /// HELLO with a protocol version other than 2 or 3.
    #[error("NOPROTO unsupported protocol version")]
    NoProtocol,
    /// HELLO with a protocol version that is not an integer.
    #[error("ERR Protocol version is not an integer or out of range")]
    ProtocolNotInteger,
    /// HELLO with an unknown or incomplete option.
    #[error("ERR Syntax error in HELLO option '{0}'")]
    HelloOption(String),
    /// A client name with characters that would corrupt the output of CLIENT LIST.
    #[error("ERR Client names cannot contain spaces, newlines or special characters.")]
    ClientName,
    /// A CLIENT SETINFO value with characters that would corrupt the output of CLIENT LIST.
    #[error("ERR {0} cannot contain spaces, newlines or special characters.")]
    ClientInfo(&'static str),
    /// CLIENT SETINFO with an unknown attribute.
    #[error("ERR Unrecognized option '{0}'")]
    ClientOption(String),
    /// CLIENT LIST or CLIENT KILL with an unknown client type.
    #[error("ERR Unknown client type '{0}'")]
    ClientKind(String),
    /// CLIENT LIST ID with an invalid ID.
    #[error("ERR Invalid client ID")]
    ClientId,
    /// CLIENT KILL ID with an invalid ID.
    #[error("ERR client-id should be greater than 0")]
    KillId,
    /// MAXAGE of CLIENT KILL is not a number.
    #[error("ERR maxage is not an integer or out of range")]
    KillAgeNotInteger,
    /// MAXAGE of CLIENT KILL is not positive.
    #[error("ERR maxage should be greater than 0")]
    KillAge,
    /// CLIENT KILL with an unknown user.
    #[error("ERR No such user '{0}'")]
    UnknownUser(String),
    /// CLIENT KILL with an address that matches no connection.
    #[error("ERR No such client")]
    NoSuchClient,
    /// Too many arguments for a subcommand that checks its own argument count.
    #[error(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."
    )]
    SubcommandArity {
        /// The subcommand, in upper case.
        subcommand: &'static str,
        /// The container command, in upper case.
        container: &'static str,
    },
    /// SLOWLOG GET with an invalid count.
    #[error("ERR count should be greater than or equal to -1")]
    SlowLogCount,
    /// A negative timeout.
    #[error("ERR timeout is negative")]
    NegativeTimeout,
    /// A timeout that would end after the highest time.
    #[error("ERR timeout is out of range")]
    LongTimeout,
    /// FUNCTION FLUSH with an option other than SYNC or ASYNC.
    #[error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")]
    FunctionFlush,
    /// SCRIPT FLUSH with an option other than SYNC or ASYNC.
    #[error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")]
    ScriptFlush,
    /// ACL CAT with an unknown category.
    #[error("ERR Unknown category '{0}'")]
    UnknownCategory(String),
    /// The node ID does not belong to a cluster member.
    #[error("ERR Unknown node {0}")]
    UnknownNode(String),
    /// A Redis Cluster command that changes membership or slot ownership.
    #[error(
        "ERR {0} is not supported: stage a change with 'rkv cluster join' or 'rkv cluster leave', \
         review it with 'rkv cluster plan', and apply it with 'rkv cluster commit'"
    )]
    ChangedByPlan(String),
    /// DEBUG is never allowed.
    #[error(
        "ERR DEBUG command not allowed: inspect with RKV.REPLICAS, INFO and 'rkv status', inject faults with 'rkv start --faults'"
    )]
    NoDebug,
    /// OBJECT FREQ: access frequency is not tracked.
    #[error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust."
    )]
    NoFrequency,
    /// COMMAND GETKEYS with an unknown command.
    #[error("ERR Invalid command specified")]
    NotACommand,
    /// COMMAND GETKEYS with too few or too many arguments for the command.
    #[error("ERR Invalid number of arguments specified for command")]
    GetKeysArity,
    /// COMMAND GETKEYS with a command that has no keys.
    #[error("ERR The command has no key arguments")]
    NoKeys,
    /// An option or a transaction that requires consensus, used on an eventual keyspace.
    #[error(
        "ERR {what} needs a consistent answer and keyspace '{keyspace}' uses quorums: use a Raft keyspace \
         (SELECT 1){STANDALONE_ADVICE}"
    )]
    NeedsConsistency {
        /// The rejected request, such as `SET NX`.
        what: &'static str,
        /// The connection's keyspace.
        keyspace: String,
    },
    /// INCR or a related command on a keyspace without counters.
    #[error(
        "ERR {what} would lose counts in keyspace '{keyspace}': use SELECT 1 for a Raft keyspace, or enable \
         mergeable counters with 'rkv keyspace set {keyspace} counters=true'{STANDALONE_ADVICE}"
    )]
    NotCounted {
        /// The command.
        what: String,
        /// The connection's keyspace.
        keyspace: String,
    },
    /// A collection or counter command on a keyspace that keeps siblings.
    #[error(
        "ERR {what} is refused in keyspace '{keyspace}', which keeps concurrent writes as siblings: use a keyspace with rule=lww, or \
         a Raft keyspace (SELECT 1)"
    )]
    OnlyValues {
        /// The command.
        what: String,
        /// The connection's keyspace.
        keyspace: String,
    },
    /// A command other than HELLO, AUTH, QUIT or RESET before authentication.
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    /// HELLO without AUTH on an unauthenticated connection.
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
         <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
    )]
    HelloNoAuth,
    /// A wrong user or password.
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    /// AUTH with a password where none is configured.
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. \
         Are you sure your configuration is correct?"
    )]
    NoPasswordConfigured,
}

impl CommandError {
    /// Returns whether the command is unsupported here, regardless of its other arguments and of
    /// the stored data.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            CommandError::Refused { .. }
                | CommandError::NeedsConsistency { .. }
                | CommandError::NotCounted { .. }
                | CommandError::OnlyValues { .. }
                | CommandError::ChangedByPlan(_)
                | CommandError::NoDebug
        )
    }
}

/// Follows an error that recommends SELECT 1, which an existing application cannot always send.
const STANDALONE_ADVICE: &str = "; with redis.mode=standalone, every database is a Raft keyspace";

fn standalone_advice(rejection: &str) -> &'static str {
    match rejection.contains("SELECT 1") {
        true => STANDALONE_ADVICE,
        false => "",
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Reply {
        Reply::error(error.to_string())
    }
}

/// Formats `argument` for an error message: at most 128 bytes, up to the first NUL, with line
/// breaks replaced by spaces.
pub fn printable(argument: &[u8]) -> String {
    printable_within(argument, 128)
}

/// Like [`printable`], with a custom byte limit.
pub(crate) fn printable_within(argument: &[u8], limit: usize) -> String {
    let end = argument
        .iter()
        .position(|&b| b == 0)
        .unwrap_or(argument.len());
    String::from_utf8_lossy(&argument[..end.min(limit)]).replace(['\r', '\n'], " ")
}
