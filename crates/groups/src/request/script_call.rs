//! The arguments of EVAL, FCALL and their internal forms.
//!
//! The client's node looks up a function and sends the source of its library along, as it does for
//! EVALSHA. A leader therefore needs no registry, and all forms have one layout:
//!
//! ```text
//! command source numkeys key... arg... [flags and name of the function] [ACL rules]
//! ```

use bytes::Bytes;
use rkv_resp::acl::{Rules, User};
use rkv_resp::{CommandError, Reply, integer};
use rkv_scripts::{Flags, FunctionCall};

use crate::request::keyspace_commands::{FUNCTION, FUNCTION_RO, KeyspaceCommand};

/// Rewrites FCALL or FCALL_RO, with a valid arity, into a call of the function `name` of the
/// library `source`.
pub fn resolve_function(args: &mut Vec<Bytes>, source: &Bytes, name: &str, flags: Flags) {
    let command = match args[0].eq_ignore_ascii_case(b"fcall_ro") {
        true => FUNCTION_RO,
        false => FUNCTION,
    };
    (args[0], args[1]) = (command.into(), source.clone());
    args.push([&[flags.to_byte()], name.as_bytes()].concat().into());
}

/// Returns the flags of the script or resolved function that `args` call. `None` for a script
/// without a shebang, and for any other command.
pub fn script_flags(args: &[Bytes]) -> Option<Flags> {
    flags_of(KeyspaceCommand::find(args)?, args)
}

/// Like [`script_flags`], for a command that has been looked up.
pub(crate) fn flags_of(command: KeyspaceCommand, args: &[Bytes]) -> Option<Flags> {
    match command {
        KeyspaceCommand::Script {
            is_digest: false,
            is_function: true,
            is_limited,
            ..
        } => {
            let function = args.iter().rev().nth(usize::from(is_limited))?;
            Some(Flags::from_byte(*function.first()?))
        }
        KeyspaceCommand::Script {
            is_digest: false, ..
        } => Flags::of_script(args.get(1)?),
        _ => None,
    }
}

fn split_keys(count: i64, rest: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Reply> {
    match usize::try_from(count).map(|count| rest.split_at_checked(count)) {
        Ok(Some(split)) => Ok(split),
        Ok(None) => Err(Reply::error(
            "ERR Number of keys can't be greater than number of args",
        )),
        Err(_) => Err(Reply::error("ERR Number of keys can't be negative")),
    }
}

/// A parsed call of a script or a function.
pub(crate) struct ScriptCall<'a> {
    pub(crate) source: &'a Bytes,
    pub(crate) keys: &'a [Bytes],
    pub(crate) args: &'a [Bytes],
    /// See [`script_flags`].
    pub(crate) flags: Option<Flags>,
    /// Whether the command or the flags forbid writes.
    pub(crate) only_reads: bool,
    /// The ACL rules for its commands; `None` if unrestricted.
    pub(crate) rules: Option<Rules>,
    /// The client's command and the name of the function.
    function: Option<(&'static str, Bytes)>,
}

impl<'a> ScriptCall<'a> {
    /// Parses a command with a valid arity. Fails with the error reply.
    pub(crate) fn parse(command: KeyspaceCommand, all: &'a [Bytes]) -> Result<Self, Reply> {
        let KeyspaceCommand::Script {
            is_digest,
            only_reads,
            is_limited,
            is_function,
        } = command
        else {
            return Err(CommandError::Syntax.into());
        };
        if is_digest {
            return Err(Reply::error(match is_function {
                true => "ERR Function not found",
                false => "NOSCRIPT No matching script. Please use EVAL.",
            }));
        }
        let mut rest = &all[3..];
        let rules = is_limited.then(|| rest.split_off_last()).flatten();
        let rules = rules.map(parse_rules).transpose()?;
        let function = is_function.then(|| rest.split_off_last()).flatten();
        let name = function.map(|it| it.slice(it.len().min(1)..));
        let count = integer::parse(&all[2]).ok_or_else(|| match is_function {
            true => Reply::error("ERR Bad number of keys provided"),
            false => CommandError::NotInteger.into(),
        })?;
        let (keys, args) = split_keys(count, rest)?;
        let flags = flags_of(command, all);
        if only_reads && flags.is_some_and(Flags::may_write) {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return Err(Reply::error(text));
        }
        Ok(ScriptCall {
            source: &all[1],
            keys,
            args,
            flags,
            only_reads: only_reads || flags.is_some_and(|it| !it.may_write()),
            rules,
            function: name.map(|name| (if only_reads { "fcall_ro" } else { "fcall" }, name)),
        })
    }

    /// Returns the function to call, if the source is a library.
    pub(crate) fn function(&self) -> Option<FunctionCall<'_>> {
        let (command, name) = self.function.as_ref()?;
        Some(FunctionCall { command, name })
    }
}

fn parse_rules(text: &Bytes) -> Result<Rules, Reply> {
    match User::parse(&String::from_utf8_lossy(text)) {
        Ok(user) => Ok(user.rules),
        // The rule may come from a newer version.
        Err(reason) => Err(Reply::error(format!(
            "ERR a rule of this user is not known: {reason}"
        ))),
    }
}
