//! The log entry of a machine's command, with the context that the command is given.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::running::check_version;
use super::stop::Stop;
use super::{Machine, State, guarded};

/// The first byte of the entry. An outcome of Redis commands never starts with it.
const TAG: u8 = 2;
/// The first byte of a command on a range of keys, which is logged only in data format 2.
const RANGE_TAG: u8 = 9;

/// A command in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Command {
    /// The state machine's name.
    pub(crate) machine: String,
    /// The leader that accepted the command. Empty in a restore; see [`crate::machine::backup`].
    pub(crate) node: String,
    /// See [`super::Context::version`].
    pub(crate) version: u32,
    /// Empty for a single-state machine.
    pub(crate) key: Bytes,
    /// Whether `key` is an encoded range, to all of whose keys the command is applied.
    pub(crate) is_range: bool,
    /// The command as the state machine encoded it.
    pub(crate) body: Bytes,
}

impl Command {
    /// Returns whether an entry's body is a state machine command.
    pub(crate) fn is_in(body: &[u8]) -> bool {
        matches!(body.first(), Some(&TAG | &RANGE_TAG))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let parts = [self.machine.as_bytes(), self.node.as_bytes(), &self.key];
        let bytes: usize = parts.iter().map(|part| 4 + part.len()).sum();
        let mut out = BytesMut::with_capacity(5 + bytes + self.body.len());
        out.put_u8(if self.is_range { RANGE_TAG } else { TAG });
        out.put_u32(self.version);
        for part in parts {
            out.put_u32(u32::try_from(part.len()).expect("names and keys are bounded"));
            out.put_slice(part);
        }
        out.put_slice(&self.body);
        out.freeze()
    }

    /// Decodes the output of [`Command::encode`]; `None` if it is corrupt.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Command> {
        if !Command::is_in(&bytes) {
            return None;
        }
        let is_range = bytes.get_u8() == RANGE_TAG;
        let version = bytes.try_get_u32().ok()?;
        let mut part = || {
            let length = bytes.try_get_u32().ok()? as usize;
            (length <= bytes.len()).then(|| bytes.split_to(length))
        };
        let (machine, node, key) = (part()?, part()?, part()?);
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).ok();
        Some(Command {
            machine: text(machine)?,
            node: text(node)?,
            version,
            key,
            is_range,
            body: bytes,
        })
    }

    /// Returns whether the body is a state that replaces the current one.
    pub(crate) fn is_restore(&self) -> bool {
        self.node.is_empty()
    }

    /// Decodes the state of a restore, which is logged at `index`.
    pub(crate) fn state(&self, machine: &dyn Machine, index: u64) -> Result<Box<dyn State>, Stop> {
        let failed = |error| Stop::bad_entry(index, format!("machine {} {error}", self.machine));
        decode(machine, &self.key, &self.body).map_err(failed)
    }
}

/// Decodes an exported state. Fails unless `machine` can have it as the state of `key`.
pub fn decode(machine: &dyn Machine, key: &[u8], state: &[u8]) -> Result<Box<dyn State>, String> {
    match (machine.is_one(), key.is_empty()) {
        (true, false) => Err("has a single state, but this is the state of a key".to_owned()),
        (false, true) => Err("has a state for each key, but this is a single state".to_owned()),
        _ => guarded(|| machine.state(Some(state))),
    }
}

/// Fails if `machine` cannot decode the command in the entry at `index`.
pub(crate) fn check_command(
    machine: &dyn Machine,
    command: &Command,
    index: u64,
) -> Result<(), Stop> {
    let name = &command.machine;
    check_version(name, machine, command.version)?;
    if command.is_restore() {
        return command.state(machine, index).map(drop);
    }
    let decoded = guarded(|| machine.decode_command(&command.body));
    let failed = |error| Stop::bad_entry(index, format!("machine {name} {error}"));
    decoded.map(drop).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_and_differ_from_outcomes() {
        let command = Command {
            machine: "store".to_owned(),
            node: "node1".to_owned(),
            version: 3,
            key: Bytes::from_static(b"key"),
            is_range: false,
            body: Bytes::from_static(b"body"),
        };
        let bytes = command.encode();
        assert!(Command::is_in(&bytes));
        assert_eq!(Command::decode(bytes.clone()), Some(command));
        assert_eq!(Command::decode(bytes.slice(..20)), None);
        assert!(!Command::is_in(
            &crate::evaluate::outcome::Outcome::default().encode()
        ));
    }
}
