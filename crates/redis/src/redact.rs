//! Removes secrets from commands before they are recorded.

use bytes::Bytes;

/// The placeholder for a secret, as in Redis.
pub(crate) const REDACTED: &str = "(redacted)";

/// The parameters that CONFIG SET can change. The value of any other one may be a secret.
const PUBLIC_PARAMETERS: [&str; 3] = [
    "notify-keyspace-events",
    "slowlog-log-slower-than",
    "slowlog-max-len",
];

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
        (b"config", b"set") => {
            for [name, value] in args[2..].as_chunks_mut().0 {
                let is_name = |public: &&str| name.eq_ignore_ascii_case(public.as_bytes());
                if !PUBLIC_PARAMETERS.iter().any(is_name) {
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
