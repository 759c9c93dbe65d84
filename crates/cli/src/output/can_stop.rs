//! Renders the verdict of `rkv cluster can-stop`.

use std::fmt::Write;

use rkv_api::documents::CanStop;

use super::table::wrapped;

/// Maximum number of partitions, and of failures, that are listed. The rest are only counted.
const MAX_LISTED: usize = 8;

/// Renders whether a node can be stopped. `is_overridden` says that the operator accepts the
/// failures.
pub(crate) fn verdict(verdict: &CanStop, is_overridden: bool) -> String {
    let node = &verdict.node;
    if verdict.can_stop {
        return format!("{node} can stop: that takes no quorum from any keyspace\n");
    }
    if is_overridden {
        let failures = failures(verdict);
        return format!("{node} can stop, but no waiting avoids these failures\n{failures}");
    }
    let reason = verdict.reason.as_deref();
    let reason = reason.unwrap_or("partitions would lose their quorum");
    let mut text = wrapped("", "  ", &format!("{node} cannot stop: {reason}"));
    if !verdict.failures.is_empty() {
        text += &failures(verdict);
    }
    if !verdict.partitions.is_empty() {
        let first_partitions = verdict.partitions.iter().take(MAX_LISTED);
        let list = Vec::from_iter(first_partitions.map(u16::to_string)).join(", ");
        let more = remainder(verdict.partitions.len()).map(|more| format!(" {more}"));
        let more = more.unwrap_or_default();
        let _ = writeln!(text, "partitions without a quorum: {list}{more}");
    }
    if verdict.unavoidable {
        text += "Waiting does not help. To accept these failures, pass --allow-unavailable.\n";
    }
    text
}

/// Lists the failing requests. `rkv-before-stop` looks for the words "will fail".
fn failures(verdict: &CanStop) -> String {
    let mut text = "Requests that will fail while it is stopped:\n".to_owned();
    for failure in verdict.failures.iter().take(MAX_LISTED) {
        text += &wrapped("  ", "    ", &failure.message);
    }
    if verdict.failures.is_empty() {
        text += "  those that need a majority of a partition's owners\n";
    }
    if let Some(more) = remainder(verdict.failures.len()) {
        let _ = writeln!(text, "  {more}");
    }
    text
}

fn remainder(count: usize) -> Option<String> {
    let more = count.checked_sub(MAX_LISTED).filter(|more| *more > 0)?;
    Some(format!("and {more} more (--json lists all)"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refusal_and_override_both_name_the_failing_requests() {
        let failure = json!({
            "kind": "keyspace", "name": "orders", "requests": "writes", "unavoidable": true,
            "message": "writes to keyspace orders in 2 of 8 partitions (they need 3 of 3 replicas)",
        });
        let document = json!({
            "can_stop": false, "node": "node2", "partitions": [1, 4], "unavoidable": true,
            "reason": "keyspace orders needs node2", "failures": [failure],
        });
        let document = serde_json::from_value(document).unwrap();
        assert_eq!(
            verdict(&document, false),
            "\
node2 cannot stop: keyspace orders needs node2
Requests that will fail while it is stopped:
  writes to keyspace orders in 2 of 8 partitions (they need 3 of 3 replicas)
partitions without a quorum: 1, 4
Waiting does not help. To accept these failures, pass --allow-unavailable.
"
        );
        let overridden = verdict(&document, true);
        assert!(overridden.contains("will fail while it is stopped:\n  writes to keyspace orders"));
    }
}
