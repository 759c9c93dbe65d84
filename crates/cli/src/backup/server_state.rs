//! The users, function libraries and settings that a restore can bring back with the keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_records::{Content, Record};
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use serde::Serialize;

use crate::api::Node;
use crate::api::export_stream::{ExportItem, ExportStream};
use crate::failure::Failure;
use crate::output::printable;

/// Returns whether a restore that does not name the users leaves them unchanged.
///
/// Restoring them would undo every later revocation. The backup's own cluster keeps its users even
/// if none are stored, because dropping their keyspace is a revocation too.
pub(super) fn keeps_users(has_stored_users: bool, is_same_cluster: bool) -> bool {
    has_stored_users || is_same_cluster
}

/// Returns the notice that the users were kept. `flag` allows replacing a keyspace's keys.
pub(super) fn describe_kept_users(flag: &str) -> String {
    format!(
        "redis:users: left unchanged; --keyspace redis:users {flag} restores the users, including \
         any that have since been revoked\n"
    )
}

/// The function libraries and the stored values of CONFIG SET, by kind and name.
#[derive(Debug, Default)]
pub(super) struct ServerState(BTreeMap<(&'static str, Bytes), Bytes>);

/// A library or a setting that a restore has changed.
#[derive(Debug, Serialize)]
pub(super) struct StateChange {
    /// `library` or `setting`.
    kind: &'static str,
    name: String,
    /// `restored` or `removed`.
    change: &'static str,
}

impl ServerState {
    /// Reads the state from its keyspace, which must exist.
    pub(super) fn read(node: &Node) -> Result<ServerState, Failure> {
        let mut stream = ExportStream::from(node, FUNCTIONS_KEYSPACE, 0);
        let mut state = ServerState::default();
        loop {
            match stream.next_item()? {
                ExportItem::Record(line) => {
                    state.add(Record::read_line(line.trim_ascii_end()).map_err(Failure::internal)?);
                }
                ExportItem::Next(None) => return Ok(state),
                ExportItem::Next(Some(_)) | ExportItem::Retry => {}
            }
        }
    }

    fn add(&mut self, record: Record) {
        let (kind, fields) = match (&record.key[..], record.content) {
            (b"libraries", Content::Hash(fields)) => ("library", fields),
            (b"settings", Content::Hash(fields)) => ("setting", fields),
            _ => return,
        };
        let named = fields.into_iter().filter(|it| it.0 != ":version");
        self.0
            .extend(named.map(|(name, value)| ((kind, name), value)));
    }

    /// Returns the differences from an earlier state.
    pub(super) fn changes_since(&self, before: &ServerState) -> Vec<StateChange> {
        let restored = self.0.iter().filter(|it| before.0.get(it.0) != Some(it.1));
        let removed = before.0.keys().filter(|it| !self.0.contains_key(it));
        let all = restored
            .map(|it| (it.0, "restored"))
            .chain(removed.map(|it| (it, "removed")));
        all.map(|((kind, name), change)| StateChange {
            kind,
            name: printable(name),
            change,
        })
        .collect()
    }
}

impl StateChange {
    /// Returns the change for a property that a keyspace has regained.
    pub(super) fn of_property(keyspace: &str, property: &str) -> StateChange {
        StateChange {
            kind: "setting",
            name: format!("{property} of {keyspace}"),
            change: "restored",
        }
    }
}

/// Returns one line of text for each change.
pub(super) fn describe(changes: &[StateChange]) -> String {
    let line = |it: &StateChange| format!("{} the {} {}\n", it.change, it.kind, it.name);
    changes.iter().map(line).collect()
}
