//! CONFIG GET and CONFIG SET.
//!
//! Tools query some Redis settings at startup, and get the values that apply to rkv. Only the slow
//! log and keyspace event settings can be changed at run time. rkv's own configuration is read at
//! startup and shown by `rkv config show`.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::glob::matches_ignoring_case;
use rkv_types::EventClasses;

use super::server::Server;
use super::slow_log;

/// Maximum length of a parameter name that is echoed in an error.
const MAX_SHOWN_BYTES: usize = 128;

const SLOWER_THAN: &str = "slowlog-log-slower-than";
const EVENTS: &str = "notify-keyspace-events";
const MAX_ENTRIES: &str = "slowlog-max-len";

/// CONFIG GET
pub(crate) fn get(server: &Server, patterns: &[Bytes]) -> Reply {
    let is_requested = |name: &str| {
        let mut patterns = patterns.iter();
        patterns.any(|pattern| matches_ignoring_case(pattern, name.as_bytes()))
    };
    let all = all(server).into_iter();
    Reply::Map(
        all.filter(|(name, _)| is_requested(name))
            .map(|(name, value)| (Reply::bulk(name), Reply::bulk(value)))
            .collect(),
    )
}

fn all(server: &Server) -> [(&'static str, String); 16] {
    let is_volatile = server.engine.host().store().is_volatile();
    let appendonly = if is_volatile { "no" } else { "yes" };
    [
        ("appendonly", appendonly.to_owned()),
        ("bind", server.local.ip().to_string()),
        ("cluster-enabled", "yes".to_owned()),
        ("databases", server.config.databases.len().to_string()),
        ("maxclients", server.config.connections.to_string()),
        ("maxmemory", super::info::max_memory(server).to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("port", server.local.port().to_string()),
        ("proto-max-bulk-len", server.limits().max_bulk.to_string()),
        ("requirepass", String::new()),
        ("save", String::new()),
        (SLOWER_THAN, server.slow_log.slower_than_us().to_string()),
        (MAX_ENTRIES, server.slow_log.max_len().to_string()),
        (
            "tcp-keepalive",
            super::listener::KEEPALIVE.as_secs().to_string(),
        ),
        ("timeout", "0".to_owned()),
        (EVENTS, server.event_classes().to_string()),
    ]
}

/// CONFIG SET. Applies all settings, or none if one is invalid.
pub(crate) fn set(server: &Server, settings: &[(Bytes, Bytes)]) -> Reply {
    let mut changes = Vec::with_capacity(settings.len());
    for (at, (name, value)) in settings.iter().enumerate() {
        let name = shown(name);
        let is_before =
            |(before, _): &&(Bytes, Bytes)| before.eq_ignore_ascii_case(name.as_bytes());
        if settings[..at].iter().find(is_before).is_some() {
            return failed(&name, "duplicate parameter");
        }
        match change(server, &name, value) {
            Ok(change) => changes.push(change),
            Err(reply) => return reply,
        }
    }
    for change in changes {
        match change {
            Change::SlowerThan(us) => server.slow_log.set_slower_than_us(us),
            Change::MaxEntries(max) => server.slow_log.set_max_len(max),
            Change::Events(classes) => server.set_event_classes(classes),
            Change::None => {}
        }
    }
    Reply::OK
}

/// A validated change.
enum Change {
    SlowerThan(i64),
    MaxEntries(usize),
    Events(EventClasses),
    /// The parameter already has the requested value.
    None,
}

fn change(server: &Server, name: &str, value: &[u8]) -> Result<Change, Reply> {
    let number = |max: i64, min: i64| {
        let text = std::str::from_utf8(value).ok();
        let number = text.and_then(|text| text.parse::<i64>().ok());
        match number {
            Some(number) if (min..=max).contains(&number) => Ok(number),
            Some(_) => Err(failed(
                name,
                &format!("argument must be between {min} and {max} inclusive"),
            )),
            None => Err(failed(name, "argument couldn't be parsed into an integer")),
        }
    };
    if name.eq_ignore_ascii_case(SLOWER_THAN) {
        return number(i64::MAX, -1).map(Change::SlowerThan);
    }
    if name.eq_ignore_ascii_case(MAX_ENTRIES) {
        let max = number(slow_log::MAX_ENTRIES as i64, 0)?;
        return Ok(Change::MaxEntries(usize::try_from(max).unwrap_or(0)));
    }
    if name.eq_ignore_ascii_case(EVENTS) {
        return match EventClasses::parse(value) {
            None => Err(failed(
                name,
                "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.",
            )),
            Some(classes) => Ok(Change::Events(classes)),
        };
    }
    let known = all(server)
        .into_iter()
        .find(|(known, _)| name.eq_ignore_ascii_case(known));
    match known {
        Some((_, holds)) if holds.as_bytes() == value => Ok(Change::None),
        Some(_) => Err(failed(
            name,
            "settings are read from rkv's configuration when the node starts",
        )),
        None => Err(Reply::error(format!(
            "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
        ))),
    }
}

fn failed(name: &str, why: &str) -> Reply {
    Reply::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(MAX_SHOWN_BYTES)]).into_owned()
}

/// CONFIG REWRITE
pub(crate) fn refuse_rewrite() -> Reply {
    Reply::error("ERR settings are read from rkv's configuration, which is never rewritten")
}
