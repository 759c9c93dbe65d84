//! Removes secrets from commands before they are recorded.

use bytes::Bytes;

use super::settings;

/// The placeholder for a secret, as in Redis.
pub(crate) const REDACTED: &str = "(redacted)";

/// Replaces the arguments of a command that may be secrets. `args` starts with the command name.
pub(crate) fn redact(args: &mut [Bytes]) {
    let word = |at: usize| {
        args.get(at)
            .map_or(Vec::new(), |arg| arg.to_ascii_lowercase())
    };
    let hidden = || Bytes::from_static(REDACTED.as_bytes());
    match (&word(0)[..], &word(1)[..]) {
        (b"auth" | b"hello" | b"migrate", _) => args[1..].fill_with(hidden),
        (b"acl", b"setuser") => args[2..].fill_with(hidden),
        // The value of a parameter that is unknown or cannot be changed may be a secret.
        (b"config", b"set") => {
            for [name, value] in args[2..].as_chunks_mut().0 {
                if !settings::is_loggable(name) {
                    *value = hidden();
                }
            }
        }
        // These take another command as their arguments.
        (b"acl", b"dryrun") => redact(args.get_mut(3..).unwrap_or_default()),
        (b"command", b"getkeys" | b"getkeysandflags") => redact(&mut args[2..]),
        _ => {}
    }
}
