//! Removes secrets from commands before they are recorded.

use bytes::Bytes;

/// Returns whether the value of the named parameter of CONFIG SET is known to be no secret.
pub(crate) type IsLoggable = fn(&[u8]) -> bool;

/// The placeholder for a secret, as in Redis.
pub(crate) const REDACTED: &str = "(redacted)";

/// Replaces the arguments of a command that may be secrets. `args` starts with the command name.
pub(crate) fn redact(mut args: &mut [Bytes], is_loggable: IsLoggable) {
    let hidden = || Bytes::from_static(REDACTED.as_bytes());
    loop {
        let word = |at: usize| {
            args.get(at)
                .map_or(Vec::new(), |arg| arg.to_ascii_lowercase())
        };
        let inner_start = match (&word(0)[..], &word(1)[..]) {
            (b"auth" | b"hello" | b"migrate", _) => return args[1..].fill_with(hidden),
            (b"acl", b"setuser") => return args[2..].fill_with(hidden),
            // The value of a parameter that is unknown or cannot be changed may be a secret.
            (b"config", b"set") => {
                for [name, value] in args[2..].as_chunks_mut().0 {
                    if !is_loggable(name) {
                        *value = hidden();
                    }
                }
                return;
            }
            // These take another command as their arguments, nested to any depth.
            (b"acl", b"dryrun") => 3,
            (b"command", b"getkeys" | b"getkeysandflags") => 2,
            _ => return,
        };
        args = args.get_mut(inner_start..).unwrap_or_default();
    }
}
