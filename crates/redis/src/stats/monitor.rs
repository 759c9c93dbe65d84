//! MONITOR: shows the commands of this node's clients to its monitors.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::ScriptTrace;

use super::redact::{IsLoggable, redact};
use crate::clients::client::Client;

/// A line is cut off once it has reached this length.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The monitors of a node.
pub(crate) struct Monitors {
    is_loggable: IsLoggable,
    is_on: AtomicBool,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
}

/// A client's registration as a monitor. Dropping it ends the registration.
pub(crate) struct Monitor {
    monitors: Arc<Monitors>,
    client: Arc<Client>,
}

impl Monitor {
    pub(crate) fn new(monitors: Arc<Monitors>, client: Arc<Client>) -> Monitor {
        client.info.lock().is_monitor = true;
        let mut clients = monitors.clients.lock();
        clients.insert(client.id, client.clone());
        monitors.is_on.store(true, Ordering::Release);
        drop(clients);
        Monitor { monitors, client }
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.client.info.lock().is_monitor = false;
        let monitors = &self.monitors;
        let mut clients = monitors.clients.lock();
        clients.remove(&self.client.id);
        monitors.is_on.store(!clients.is_empty(), Ordering::Release);
    }
}

impl Monitors {
    pub(crate) fn new(is_loggable: IsLoggable) -> Monitors {
        Monitors {
            is_loggable,
            is_on: AtomicBool::new(false),
            clients: Mutex::default(),
        }
    }

    /// Returns whether the node has a monitor.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Shows the commands that one client starts together.
    pub(crate) fn show(&self, client: &Client, commands: impl IntoIterator<Item = Vec<Bytes>>) {
        let database = client.info.lock().database;
        let mut lines = Vec::new();
        for args in commands {
            self.write_line(&mut lines, database, client.addr, args);
        }
        self.send(&lines);
    }

    /// Shows the commands that scripts have called.
    pub(crate) fn show_script(&self, database: usize, trace: &ScriptTrace) {
        let omitted = (!trace.is_complete).then(|| vec!["(more calls omitted)".into()]);
        let mut lines = Vec::new();
        for args in trace.calls.iter().cloned().chain(omitted) {
            self.write_line(&mut lines, database, "lua", args);
        }
        self.send(&lines);
    }

    fn send(&self, lines: &[u8]) {
        self.clients.lock().values().for_each(|it| it.push(lines));
    }

    /// Appends a command as a RESP simple string, without its secrets.
    fn write_line(&self, out: &mut Vec<u8>, db: usize, from: impl Display, mut args: Vec<Bytes>) {
        redact(&mut args, self.is_loggable);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        let end = out.len() + MAX_LINE_BYTES;
        // Writing to a vector cannot fail.
        let _ = write!(out, "+{seconds}.{micros:06} [{db} {from}]");
        for arg in &args {
            out.extend_from_slice(b" \"");
            for byte in arg {
                if out.len() >= end {
                    break;
                }
                write_escaped(out, *byte);
            }
            out.push(b'"');
            if out.len() >= end {
                out.extend_from_slice(b" \"(truncated)\"");
                break;
            }
        }
        out.extend_from_slice(b"\r\n");
    }
}

fn write_escaped(out: &mut Vec<u8>, byte: u8) {
    match byte {
        0x07 => out.extend_from_slice(b"\\a"),
        0x08 => out.extend_from_slice(b"\\b"),
        b'\'' => out.push(byte),
        _ => out.extend(byte.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(args: Vec<Bytes>) -> String {
        let mut out = Vec::new();
        Monitors::new(|_| false).write_line(&mut out, 3, "lua", args);
        let line = String::from_utf8(out).unwrap();
        line.split_once(' ').unwrap().1.to_owned()
    }

    #[test]
    fn arguments_are_escaped_redacted_and_bounded() {
        let binary = Bytes::from_static(b"a\"'\\\r\n\x07\xff");
        assert_eq!(
            line(vec!["GET".into(), binary]),
            "[3 lua] \"GET\" \"a\\\"'\\\\\\r\\n\\a\\xff\"\r\n"
        );
        let auth = line(vec!["auth".into(), "secret".into()]);
        assert_eq!(auth, "[3 lua] \"auth\" \"(redacted)\"\r\n");
        let large = line(vec![
            "SET".into(),
            vec![0; MAX_LINE_BYTES].into(),
            "x".into(),
        ]);
        assert!(large.len() < MAX_LINE_BYTES + 100 && large.ends_with("\"(truncated)\"\r\n"));
    }
}
