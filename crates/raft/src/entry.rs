//! Log entries, and their encoding on disk and on the wire.
//!
//! The leader encodes an entry once; followers store and forward the same bytes. Version and kind
//! come first. A replica that does not know them stops, because skipping an entry would make its
//! state diverge.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | version |
//! | 1 | kind |
//! | 8 | term |
//! | 8 | log time |
//! | the rest | payload of the kind; for a command, it ends with the opaque body |

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use crate::clock::LoggedClock;
use crate::members::Members;

/// The entry format version that this release writes.
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 18;

const BEGIN: u8 = 0;
const MEMBERS: u8 = 1;
const COMMAND: u8 = 2;
const COMMAND_WITH_ID: u8 = 3;
const TIME: u8 = 4;
const END_SESSION: u8 = 5;

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that appended it.
    pub term: u64,
    /// The log time in milliseconds, which never decreases along the log.
    pub time_ms: u64,
    /// The payload.
    pub content: Content,
}

/// The payload of a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The no-op entry that a leader appends at the start of its term.
    Begin,
    /// A new configuration, effective from this entry.
    Members(Members),
    /// A proposal.
    Proposal(Proposal),
}

/// A payload that can be proposed to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposal {
    /// A command to apply, or the writes that resulted from the leader's evaluation of one.
    Command {
        /// The ID by which retries are deduplicated. See [`crate::Sessions`].
        id: Option<CommandId>,
        /// The command, opaque to this crate.
        body: Bytes,
    },
    /// Only advances the log time.
    Time,
    /// Records how the log time relates to Unix time. Older releases read it as [`Proposal::Time`].
    Clock(LoggedClock),
    /// Closes the session of a node's boot. Later commands from that boot are not executed.
    EndLife {
        /// The node.
        node: NodeName,
        /// The boot ID. Earlier boots are closed too.
        boot: u64,
    },
}

/// Identifies a command uniquely across all groups and restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandId {
    /// The coordinator's node.
    pub node: NodeName,
    /// The node's boot ID. A later boot has a higher one.
    pub boot: u64,
    /// The command's sequence number within that boot, shared by all groups.
    pub number: u64,
    /// The lowest sequence number for which the coordinator still awaits a reply.
    pub lowest_open: u64,
}

/// The reason why an entry cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// A newer release wrote the entry.
    #[error("entry of version {version} and kind {kind}, which this release does not support")]
    Unknown {
        /// The format version.
        version: u8,
        /// The entry kind.
        kind: u8,
    },
    /// The entry is corrupt.
    #[error("corrupt entry")]
    Damaged,
}

impl Entry {
    /// Encodes the entry.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_BYTES + self.content.size_hint());
        out.put_u8(VERSION);
        out.put_u8(self.content.kind());
        out.put_u64(self.term);
        out.put_u64(self.time_ms);
        match &self.content {
            Content::Begin | Content::Proposal(Proposal::Time) => {}
            Content::Proposal(Proposal::Clock(clock)) => {
                out.put_i64(clock.offset_ms);
                out.put_u8(clock.is_detached.into());
            }
            Content::Members(members) => {
                let members =
                    rmp_serde::to_vec_named(members).expect("a configuration is serializable");
                out.put_slice(&members);
            }
            Content::Proposal(Proposal::Command { id, body }) => {
                if let Some(id) = id {
                    put_boot(&mut out, &id.node, id.boot);
                    out.put_u64(id.number);
                    out.put_u64(id.lowest_open);
                }
                out.put_slice(body);
            }
            Content::Proposal(Proposal::EndLife { node, boot }) => put_boot(&mut out, node, *boot),
        }
        out.freeze()
    }

    /// Decodes an entry. A command's body is a slice of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Entry, EntryError> {
        let header = Header::read(bytes)?;
        let rest = bytes.slice(HEADER_BYTES..);
        Ok(Entry {
            term: header.term,
            time_ms: header.time_ms,
            content: read_content(header.kind, rest).ok_or(EntryError::Damaged)?,
        })
    }
}

impl Content {
    fn kind(&self) -> u8 {
        match self {
            Content::Begin => BEGIN,
            Content::Members(_) => MEMBERS,
            Content::Proposal(Proposal::Command { id: None, .. }) => COMMAND,
            Content::Proposal(Proposal::Command { id: Some(_), .. }) => COMMAND_WITH_ID,
            Content::Proposal(Proposal::Time | Proposal::Clock(_)) => TIME,
            Content::Proposal(Proposal::EndLife { .. }) => END_SESSION,
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Content::Proposal(Proposal::Command { id, body }) => {
                body.len() + id.as_ref().map_or(0, |id| id.node.as_str().len() + 26)
            }
            _ => 64,
        }
    }
}

/// The fixed header of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    kind: u8,
    pub(crate) term: u64,
    pub(crate) time_ms: u64,
}

impl Header {
    /// Decodes the header. Fails if it is truncated or has an unknown version or kind.
    pub(crate) fn read(bytes: &[u8]) -> Result<Header, EntryError> {
        let (version, kind) = match bytes {
            [version, kind, ..] => (*version, *kind),
            _ => return Err(EntryError::Damaged),
        };
        if version != VERSION || kind > END_SESSION {
            return Err(EntryError::Unknown { version, kind });
        }
        let mut rest = &bytes[2..];
        Ok(Header {
            kind,
            term: take_u64(&mut rest).ok_or(EntryError::Damaged)?,
            time_ms: take_u64(&mut rest).ok_or(EntryError::Damaged)?,
        })
    }

    pub(crate) fn is_begin(&self) -> bool {
        self.kind == BEGIN
    }

    pub(crate) fn is_members(&self) -> bool {
        self.kind == MEMBERS
    }
}

fn read_content(kind: u8, rest: Bytes) -> Option<Content> {
    let mut left: &[u8] = &rest;
    Some(match kind {
        BEGIN => Content::Begin,
        MEMBERS => Content::Members(rkv_ring::msgpack::from_slice(&rest).ok()?),
        COMMAND => Content::Proposal(Proposal::Command {
            id: None,
            body: rest,
        }),
        COMMAND_WITH_ID => {
            let (node, boot) = take_boot(&mut left)?;
            let id = CommandId {
                node,
                boot,
                number: take_u64(&mut left)?,
                lowest_open: take_u64(&mut left)?,
            };
            let body = rest.slice(rest.len() - left.len()..);
            Content::Proposal(Proposal::Command { id: Some(id), body })
        }
        TIME if rest.is_empty() => Content::Proposal(Proposal::Time),
        TIME => Content::Proposal(Proposal::Clock(LoggedClock {
            offset_ms: take_u64(&mut left)?.cast_signed(),
            is_detached: *left.first()? != 0,
        })),
        _ => {
            let (node, boot) = take_boot(&mut left)?;
            Content::Proposal(Proposal::EndLife { node, boot })
        }
    })
}

fn put_boot(out: &mut BytesMut, node: &NodeName, boot: u64) {
    let name = node.as_str().as_bytes();
    out.put_u16(u16::try_from(name.len()).expect("node names are short"));
    out.put_slice(name);
    out.put_u64(boot);
}

fn take_boot(bytes: &mut &[u8]) -> Option<(NodeName, u64)> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    *bytes = rest;
    let name = std::str::from_utf8(name).ok()?;
    Some((NodeName::from(name), take_u64(bytes)?))
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_be_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Content> {
        let id = CommandId {
            node: NodeName::from("a"),
            boot: 7,
            number: 8,
            lowest_open: 6,
        };
        let body = Bytes::from_static(b"body");
        vec![
            Content::Begin,
            Content::Members(Members::default()),
            Content::Proposal(Proposal::Time),
            Content::Proposal(Proposal::EndLife {
                node: NodeName::from("b"),
                boot: 3,
            }),
            Content::Proposal(Proposal::Command {
                id: None,
                body: body.clone(),
            }),
            Content::Proposal(Proposal::Command { id: Some(id), body }),
        ]
    }

    #[test]
    fn every_entry_kind_round_trips() {
        for content in all() {
            let entry = Entry {
                term: 3,
                time_ms: 1_000,
                content,
            };
            let bytes = entry.encode();
            assert_eq!(Entry::decode(&bytes), Ok(entry));
            for cut in 0..HEADER_BYTES {
                assert!(Entry::decode(&bytes.slice(..cut)).is_err());
            }
        }
    }

    #[test]
    fn unknown_version_or_kind_is_not_reported_as_corruption() {
        for (version, kind) in [(VERSION + 1, BEGIN), (VERSION, END_SESSION + 1)] {
            let bytes = Bytes::from(vec![version, kind, 0, 0]);
            let unknown = EntryError::Unknown { version, kind };
            assert_eq!(Entry::decode(&bytes), Err(unknown));
        }
    }

    #[test]
    fn clock_entry_extends_the_time_entry_that_older_releases_read() {
        let entry = |proposal| Entry {
            term: 3,
            time_ms: 1_000,
            content: Content::Proposal(proposal),
        };
        let clock = entry(Proposal::Clock(LoggedClock {
            offset_ms: -86_400_000,
            is_detached: true,
        }));
        assert!(clock.encode().starts_with(&entry(Proposal::Time).encode()));
        assert_eq!(Entry::decode(&clock.encode()), Ok(clock));
    }
}
