//! Converts changes into the stream entries that a user may see.

use bytes::Bytes;
use rkv_changes::{Change, ChangeKind, Position};
use rkv_resp::Reply;
use rkv_resp::acl::Rules;
use rkv_server::watch::WatchError;

pub(super) fn id(position: Position) -> Reply {
    Reply::bulk(position.to_string())
}

pub(super) fn entry(change: Change) -> Reply {
    let subject = match change.kind {
        ChangeKind::Flush { slots } => ("slots", format!("{}-{}", slots.0, slots.1 - 1).into()),
        _ => ("key", change.key),
    };
    let fields = [
        Some(("op", change.kind.name().into())),
        Some(subject),
        change.value.map(|value| ("value", value)),
        Some(("last", if change.is_last { "1" } else { "0" }.into())),
    ];
    let fields = fields.into_iter().flatten();
    let fields = fields.flat_map(|(name, value)| [Bytes::from(name), value]);
    Reply::Array(vec![id(change.position), Reply::bulks(fields)])
}

/// Returns the entry that says that nothing matching has changed up to `position`.
pub(super) fn progress(position: Position) -> Reply {
    let fields = Reply::bulks(["op", "progress", "last", "1"]);
    Reply::Array(vec![id(position), fields])
}

pub(crate) fn error_reply(error: WatchError) -> Reply {
    Reply::error(match error {
        WatchError::Compacted(oldest) => format!("COMPACTED the oldest position is {oldest}"),
        WatchError::NotWatchable(text) => format!("ERR {text}"),
        WatchError::Unavailable(text) => format!("TRYAGAIN failed to read the changes: {text}"),
        WatchError::Failed(text) => format!("ERR failed to read the changes: {text}"),
    })
}

/// Returns whether `rules` let `command` report a change.
pub(super) fn is_visible(change: &Change, rules: &Rules, command: &[Bytes]) -> bool {
    matches!(change.kind, ChangeKind::Flush { .. }) || rules.check(command, &[&change.key]).is_ok()
}

/// Removes the changes of the keys on which `rules` deny `command`, and the values of those on which
/// they deny GET. The last remaining change of each transaction is marked as its end.
pub(super) fn restrict(changes: &mut Vec<Change>, rules: &Rules, command: &[Bytes]) {
    for mut change in std::mem::take(changes) {
        if is_visible(&change, rules, command) {
            let get = ["GET".into(), change.key.clone()];
            change
                .value
                .take_if(|_| rules.check(&get, &[&get[1]]).is_err());
            changes.push(change);
        } else if let Some(previous) = changes.last_mut() {
            previous.is_last |= change.is_last;
        }
    }
}
