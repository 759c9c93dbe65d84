//! Combines the slow logs of all members.
//!
//! The entries are those of `SLOWLOG GET`, so they are already truncated and redacted. They are
//! read on request and never stored by another node, so `SLOWLOG RESET` removes them everywhere.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_redis::SlowCommand;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use super::PeerMessage;
use super::history::observe::clock_correction_ms;
use crate::Http;
use crate::error::ApiError;

/// Maximum number of entries from each member.
const MAX_ENTRIES_PER_NODE: usize = 32;

/// A slow command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The ID in the node's `SLOWLOG GET`.
    id: u64,
    /// Cluster time in Unix milliseconds, accurate to a second.
    at_ms: u64,
    duration_us: u64,
    args: Vec<String>,
    client: String,
    client_name: String,
}

#[derive(Debug, Serialize)]
struct NodeEntry {
    node: NodeName,
    #[serde(flatten)]
    entry: Entry,
}

/// The response of `GET /v1/slowlog`.
#[derive(Debug, Serialize)]
pub(crate) struct SlowLog {
    /// Newest first.
    entries: Vec<NodeEntry>,
    /// The members whose entries are unknown.
    missing: Vec<NodeName>,
}

/// Returns this node's newest entries.
pub(crate) fn local_entries(http: &Http) -> Vec<Entry> {
    let correction_ms = clock_correction_ms(http);
    // Whole seconds only, so that the time of an entry does not vary between requests.
    let entry = |command: SlowCommand| Entry {
        id: command.id,
        at_ms: command.at_s.saturating_add_signed(correction_ms / 1_000) * 1_000,
        duration_us: command.us,
        args: command.args.iter().map(|arg| printable(arg)).collect(),
        client: command.addr.to_string(),
        client_name: printable(&command.name),
    };
    let commands = http.parts.redis.slow_commands(MAX_ENTRIES_PER_NODE);
    commands.into_iter().map(entry).collect()
}

/// Returns `bytes` as text. Backslashes, invisible characters and invalid UTF-8 are escaped, so
/// that an argument can neither hide nor reorder the text around it.
fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

fn document<'a>(
    members: impl Iterator<Item = &'a NodeName>,
    logs: BTreeMap<NodeName, Vec<Entry>>,
) -> SlowLog {
    let missing = members.filter(|node| !logs.contains_key(*node));
    let missing = missing.cloned().collect();
    let mut entries = Vec::new();
    for (node, log) in logs {
        entries.extend(log.into_iter().map(|entry| NodeEntry {
            node: node.clone(),
            entry,
        }));
    }
    entries.sort_by_key(|it| std::cmp::Reverse(it.entry.at_ms));
    SlowLog { entries, missing }
}

/// `GET /v1/slowlog`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<SlowLog>, ApiError> {
    let request = |id| PeerMessage::GetSlowLog { id };
    let mut logs = http.telemetry.slow_logs.ask_peers(&http, request).await?;
    let view = http.node_core.view();
    logs.insert(view.me().clone(), local_entries(&http));
    Ok(Json(document(view.ring().members.keys(), logs)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_bytes_are_escaped() {
        let plain = "<b>\"café\" 'ключ' 鍵</b>";
        assert_eq!(printable(plain.as_bytes()), plain);
        assert_eq!(printable(b"a\\\r\n\xff\x1b"), r"a\\\r\n\xff\u{1b}");
        assert_eq!(printable("\u{202e}txt".as_bytes()), r"\u{202e}txt");
    }

    #[test]
    fn entries_are_merged_by_time_and_silent_members_are_named() {
        let entry = |at_ms| Entry {
            id: 0,
            at_ms,
            duration_us: 1,
            args: Vec::new(),
            client: String::new(),
            client_name: String::new(),
        };
        let members = ["a", "b", "c"].map(NodeName::from);
        let logs = [
            ("a".into(), vec![entry(3), entry(1)]),
            ("b".into(), vec![entry(2)]),
        ];
        let shown = document(members.iter(), logs.into());
        let nodes = shown.entries.iter().map(|it| it.node.as_str());
        assert_eq!(Vec::from_iter(nodes), ["a", "b", "a"]);
        assert_eq!(shown.missing, ["c".into()]);
    }
}
