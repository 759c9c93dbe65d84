//! The checks that a backup must pass before a restore writes anything.

use rkv_api::databases::Databases;
use rkv_records::{MAX_STATE_BYTES, Record, RequiredLimits};

use super::manifest::KeyspaceBackup;
use super::user_state::is_user_state;
use crate::failure::{Failure, Kind};
use crate::output::printable;

/// Adds a line of a keyspace to the limits that its restore needs. Fails if no node accepts it.
pub(super) fn check_line(
    (name, stored): (&str, &KeyspaceBackup),
    line: &[u8],
    required: &mut RequiredLimits,
) -> Result<(), Failure> {
    let rejected = |reason: String| {
        let text = format!("the backup of {name} cannot be restored: {reason}");
        Failure::new(Kind::Refused, "not_restorable", text)
    };
    let record = Record::read_line(line.trim_ascii_end()).map_err(rejected)?;
    if !is_user_state(stored) {
        required.add(&record, stored.rule == "strong");
    } else if record.content.bytes() > MAX_STATE_BYTES {
        let (key, bytes) = (printable(&record.key), record.content.bytes());
        return Err(rejected(format!(
            "the state '{key}' has {bytes} bytes; the maximum is {MAX_STATE_BYTES}"
        )));
    }
    Ok(())
}

/// Fails if the limits of a node are too low for a keyspace of the backup.
pub(super) fn check_node(
    name: &str,
    required: RequiredLimits,
    node: &Databases,
) -> Result<(), Failure> {
    for (setting, required, limit) in [
        ("key_bytes", required.key_bytes, node.key_bytes),
        ("value_bytes", required.value_bytes, node.value_bytes),
    ] {
        if required > limit {
            let text = format!(
                "the backup of {name} needs limits.{setting} = {required}, and the node has \
                 {limit}: raise it on all nodes"
            );
            return Err(Failure::new(Kind::Refused, "limits", text).nothing_written());
        }
    }
    Ok(())
}
