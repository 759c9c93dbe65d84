//! Parses and validates the options of CLIENT TRACKING.

use bytes::Bytes;
use rkv_resp::frame::detach;
use rkv_resp::{CommandError, Reply, integer};

/// Maximum number of prefixes per client.
const MAX_PREFIXES: usize = 1_000;
/// Maximum total length of a client's prefixes.
const MAX_PREFIX_BYTES: usize = 1 << 20;
/// Maximum length of a prefix that is quoted in an error.
const MAX_SHOWN_BYTES: usize = 128;

/// Which keys a client is told about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Those that it has read.
    Default,
    /// Those that it has read after CLIENT CACHING YES.
    OptIn,
    /// Those that it has read, except after CLIENT CACHING NO.
    OptOut,
    /// All that match one of its prefixes.
    Broadcast,
}

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    /// The ID of the client that receives the invalidations instead.
    pub(crate) redirect: Option<i64>,
    /// NOLOOP
    pub(crate) skips_own_writes: bool,
    /// All prefixes of a broadcast client, including earlier ones. Empty in the other modes.
    pub(crate) prefixes: Vec<Bytes>,
}

fn error(text: &str) -> Reply {
    Reply::error(format!("ERR {text}"))
}

impl Options {
    /// Parses the arguments after CLIENT TRACKING, given the options in effect. `None` for OFF.
    /// Fails with the error reply.
    pub(crate) fn parse(args: &[Bytes], current: Option<&Options>) -> Result<Option<Self>, Reply> {
        let (switch, rest) = args.split_first().ok_or(CommandError::Syntax)?;
        let (mut redirect, mut prefixes) = (None, Vec::new());
        let [
            mut is_broadcast,
            mut opts_in,
            mut opts_out,
            mut skips_own_writes,
        ] = [false; 4];
        let mut rest = rest.iter();
        while let Some(option) = rest.next() {
            let mut value = || rest.next().ok_or(CommandError::Syntax);
            match &option.to_ascii_lowercase()[..] {
                b"redirect" => {
                    let id = value()?;
                    if redirect.is_some() {
                        return Err(error("A client can only redirect to a single other client"));
                    }
                    redirect = Some(integer::parse(id).ok_or(CommandError::NotInteger)?);
                }
                b"prefix" => prefixes.push(detach(value()?)),
                b"bcast" => is_broadcast = true,
                b"optin" => opts_in = true,
                b"optout" => opts_out = true,
                b"noloop" => skips_own_writes = true,
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        if switch.eq_ignore_ascii_case(b"off") {
            return Ok(None);
        } else if !switch.eq_ignore_ascii_case(b"on") {
            return Err(CommandError::Syntax.into());
        } else if !is_broadcast && !prefixes.is_empty() {
            return Err(error("PREFIX option requires BCAST mode to be enabled"));
        }
        let mode = mode(is_broadcast, opts_in, opts_out, current.map(|it| it.mode))?;
        if is_broadcast {
            prefixes = merge_prefixes(current.map_or(&[], |it| &it.prefixes), prefixes)?;
        }
        Ok(Some(Options {
            mode,
            redirect,
            skips_own_writes,
            prefixes,
        }))
    }
}

fn mode(
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    current: Option<Mode>,
) -> Result<Mode, Reply> {
    let cannot_switch = |setting: &str| {
        error(&format!(
            "You can't switch {setting} before disabling tracking for this client, and then re-enabling it with a different mode."
        ))
    };
    if current.is_some_and(|mode| (mode == Mode::Broadcast) != is_broadcast) {
        return Err(cannot_switch("BCAST mode on/off"));
    }
    let mode = match (is_broadcast, opts_in, opts_out) {
        (true, false, false) => Mode::Broadcast,
        (true, ..) => return Err(error("OPTIN and OPTOUT are not compatible with BCAST")),
        (_, true, true) => return Err(error("You can't specify both OPTIN mode and OPTOUT mode")),
        (_, true, _) => Mode::OptIn,
        (_, _, true) => Mode::OptOut,
        _ => Mode::Default,
    };
    match (current, mode) {
        (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn) => {
            Err(cannot_switch("OPTIN/OPTOUT mode"))
        }
        _ => Ok(mode),
    }
}

/// Returns both sets of prefixes, sorted. No new prefix stands for the empty one.
fn merge_prefixes(existing: &[Bytes], mut new: Vec<Bytes>) -> Result<Vec<Bytes>, Reply> {
    let all = || existing.iter().chain(&new);
    if all().count() > MAX_PREFIXES || all().map(Bytes::len).sum::<usize>() > MAX_PREFIX_BYTES {
        return Err(error(&format!(
            "a client can track at most {MAX_PREFIXES} prefixes, of {MAX_PREFIX_BYTES} bytes in total"
        )));
    }
    let quoted =
        |it: &[u8]| String::from_utf8_lossy(&it[..it.len().min(MAX_SHOWN_BYTES)]).into_owned();
    for (at, prefix) in new.iter().enumerate() {
        let overlaps = |it: &&Bytes| it.starts_with(prefix) || prefix.starts_with(it);
        for (others, kind) in [
            (existing, "an existing"),
            (&new[at + 1..], "another provided"),
        ] {
            if let Some(other) = others.iter().find(overlaps) {
                return Err(error(&format!(
                    "Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not overlap.",
                    quoted(prefix),
                    quoted(other)
                )));
            }
        }
    }
    if new.is_empty() {
        new.push(Bytes::new());
    }
    new.extend_from_slice(existing);
    new.sort();
    new.dedup();
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &'static str, current: Option<&Options>) -> Result<Option<Options>, Reply> {
        Options::parse(&Vec::from_iter(line.split(' ').map(Bytes::from)), current)
    }

    #[test]
    fn prefixes_accumulate_and_conflicting_options_are_rejected() {
        let first = parse("on BCAST prefix b PREFIX ab", None).unwrap();
        let second = parse("ON bcast noloop prefix c", first.as_ref()).unwrap();
        assert_eq!(second.unwrap().prefixes, ["ab", "b", "c"]);
        let opted_in = parse("on optin", None).unwrap();
        for (line, current, expected) in [
            ("maybe", &None, "syntax error"),
            ("on prefix", &None, "syntax error"),
            ("on redirect x", &None, "not an integer"),
            ("on redirect 1 redirect 2", &None, "single other client"),
            ("on prefix a", &None, "requires BCAST"),
            ("on bcast optin", &None, "not compatible"),
            ("on optin optout", &None, "both OPTIN"),
            ("on bcast prefix a prefix ab", &None, "another provided"),
            ("on bcast prefix a", &first, "an existing prefix 'ab'"),
            ("on", &first, "switch BCAST"),
            ("on optout", &opted_in, "switch OPTIN/OPTOUT"),
        ] {
            let error = format!("{:?}", parse(line, current.as_ref()).unwrap_err());
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
