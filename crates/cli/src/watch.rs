//! `rkv watch`: prints the changes of a keyspace.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use rkv_api::documents::Members;
use rkv_api::watch::{WatchRequest, WatchResponse, WatchedChange};

use crate::api::Node;
use crate::api::retry::{is_transient, retry};
use crate::api::target::Target;
use crate::failure::Failure;
use crate::output::Output;
use crate::{Global, Outcome};

/// The time after which a node counts as hung. It exceeds a node's own wait for a leader.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of characters of a key or value in the text output.
const MAX_CHARS: usize = 200;

pub(crate) const HELP: &str = "\
The keyspace must retain its changes: rkv keyspace set NAME change_retention_s=600. Each line has a
position, an operation, the key, and the start of a string's value; --json prints it all. A quorum
keyspace reports the current state of each changed key, possibly more than once. If the node fails,
another member takes over.

Examples:
  rkv watch user: --keyspace orders
  rkv watch --database 1 --json --count 10";

/// The arguments of `rkv watch`.
#[derive(Debug, Clone, Args)]
pub(crate) struct WatchArgs {
    /// Start of the keys to watch; not a pattern [default: all keys]
    prefix: Option<OsString>,
    /// Keyspace to watch [default: `default`, or database 0 in standalone mode]
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// Redis database to watch, instead of a keyspace
    #[arg(long, value_name = "N", conflicts_with = "keyspace")]
    database: Option<u64>,
    /// Position after which to resume [default: now]
    #[arg(long, value_name = "ID")]
    after: Option<String>,
    /// Number of changes after which to exit
    #[arg(long, value_name = "N")]
    count: Option<usize>,
}

pub(crate) fn run(global: &Global, args: WatchArgs) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let target = Target {
        keyspace: args.keyspace.as_deref(),
        database: args.database,
    };
    let prefix = args.prefix.unwrap_or_default();
    if prefix.as_bytes().ends_with(b"*") {
        output.warn("the prefix is not a pattern: its `*` matches only a literal `*`");
    }
    let mut request = WatchRequest {
        keyspace: target.resolve(&node, output)?,
        prefix: None,
        prefix_base64: Some(BASE64_STANDARD.encode(prefix.as_bytes())),
        after: args.after,
    };
    let mut nodes = with_members(node)?;
    let mut remaining = args.count.unwrap_or(usize::MAX);
    while remaining > 0 {
        let response = retry(|| poll(&mut nodes, &request, output))?;
        if request.after.is_none() {
            output.inform(&format!("watching after {}", response.position));
        }
        for change in response.changes.iter().take(remaining) {
            let json = serde_json::to_string(change);
            let json = json.map_err(|error| Failure::internal(error.to_string()))?;
            output.result(&json, || line(change))?;
            remaining -= 1;
        }
        request.after = Some(response.position);
    }
    Ok(Outcome::Done)
}

/// Returns `node`, followed by the other members that have an HTTP listener.
fn with_members(node: Node) -> Result<VecDeque<Node>, Failure> {
    let members = node.get_json::<Members>("/v1/cluster/members")?.members;
    let addresses = members.iter().filter_map(|it| it.http.as_deref());
    let mut nodes: VecDeque<Node> = addresses.map(|it| node.with_address(it)).collect();
    nodes.retain(|it| it.url() != node.url());
    nodes.push_front(node);
    Ok(nodes)
}

/// Polls the first node, and moves it to the end if another one may do better.
fn poll(
    nodes: &mut VecDeque<Node>,
    request: &WatchRequest,
    output: Output,
) -> Result<WatchResponse, Failure> {
    let result = nodes[0].query("/v1/watch", request, POLL_TIMEOUT);
    if let Some(failure) = result.as_ref().err().filter(|it| is_transient(it)) {
        nodes.rotate_left(1);
        output.inform(&format!("{}; trying {}", failure.message, nodes[0].url()));
    }
    result?.read()
}

/// Formats a change as one line. Text is quoted, so that it cannot contain control characters.
fn line(change: &WatchedChange) -> String {
    let word = |text: &Option<String>, base64: &Option<String>| {
        let mut chars = text.as_ref().or(base64.as_ref())?.chars();
        let start: String = chars.by_ref().take(MAX_CHARS).collect();
        let ellipsis = chars.next().map_or("", |_| "...");
        Some(match text {
            Some(_) => format!(" {start:?}{ellipsis}"),
            None => format!(" base64:{start}{ellipsis}"),
        })
    };
    let words = [
        word(&change.key, &change.key_base64),
        word(&change.value, &change.value_base64),
        (change.slots).map(|(first, last)| format!(" slots {first}-{last}")),
    ];
    let words: String = words.into_iter().flatten().collect();
    format!("{} {}{words}\n", change.id, change.op)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_escapes_and_shortens_data() {
        let change = WatchedChange {
            id: "1-2".to_owned(),
            op: "put".to_owned(),
            key_base64: Some("/w==".to_owned()),
            value: Some("é\n".repeat(101)),
            ..WatchedChange::default()
        };
        let value = r"é\n".repeat(100);
        assert_eq!(
            line(&change),
            format!("1-2 put base64:/w== \"{value}\"...\n")
        );
    }
}
