//! The records of the abort journal. Numbers are little-endian.
//!
//! ```text
//! kind (1) | service (1) | strikes (1) | is running (1) | zero (12) | ID (8) | Unix time in ms (8)
//! ```
//!
//! A record of an unknown kind, such as 0, is free.

use rkv_messages::message::ServiceId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Divides the size of a page, so that a record is written whole.
pub(super) const RECORD_BYTES: usize = 32;
const ID_AT: usize = 16;
const TIME_AT: usize = 24;

/// The kinds of a service's code that rkv runs again by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CodeKind {
    /// A timer or a message.
    Command = 1,
    /// A callback such as `start` or `activate`.
    Callback = 2,
}

/// Identifies one timer, message or callback across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt {
    pub(super) service: ServiceId,
    pub(super) kind: CodeKind,
    id: u64,
}

impl Attempt {
    /// `name` and `number` together identify the code within its service.
    pub(crate) fn new(service: ServiceId, kind: CodeKind, name: &[u8], number: u64) -> Attempt {
        let id = xxh3_64_with_seed(name, number).max(1);
        Attempt { service, kind, id }
    }

    /// Returns the attempt whose strikes count all aborts by this kind of the service's code.
    pub(super) fn any_of(service: ServiceId, kind: CodeKind) -> Attempt {
        Attempt {
            service,
            kind,
            id: 0,
        }
    }

    pub(super) fn is_any(&self) -> bool {
        self.id == 0
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) attempt: Attempt,
    pub(super) strikes: u8,
    pub(super) is_running: bool,
    pub(super) at_ms: u64,
}

impl Record {
    pub(super) fn encode(&self) -> [u8; RECORD_BYTES] {
        let Attempt { service, kind, id } = self.attempt;
        let mut bytes = [0; RECORD_BYTES];
        bytes[..4].copy_from_slice(&[kind as u8, service.0, self.strikes, self.is_running.into()]);
        bytes[ID_AT..TIME_AT].copy_from_slice(&id.to_le_bytes());
        bytes[TIME_AT..].copy_from_slice(&self.at_ms.to_le_bytes());
        bytes
    }

    /// Returns `None` for a free or incomplete record.
    pub(super) fn decode(bytes: &[u8]) -> Option<Record> {
        let [kind, service, strikes, is_running] = *bytes.first_chunk()?;
        let number = |at| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
        let mut kinds = [CodeKind::Command, CodeKind::Callback].into_iter();
        Some(Record {
            attempt: Attempt {
                service: ServiceId(service),
                kind: kinds.find(|known| *known as u8 == kind)?,
                id: number(ID_AT)?,
            },
            strikes,
            is_running: is_running == 1,
            at_ms: number(TIME_AT)?,
        })
    }
}
