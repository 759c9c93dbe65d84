//! The metadata record of a key, called its *head* in identifiers.
//!
//! It holds the key's type and expiry time. Its body is a string's value, a whole small collection,
//! or the descriptor of a large collection whose elements are separate entries.
//!
//! ```text
//!  format (2) | type and flags | expiry time in ms (optional) | body
//!    1 byte   |     1 byte     |           8 bytes            |
//! ```
//!
//! A hash with field TTLs has a type code of its own, which earlier versions reject, and a
//! [`FieldExpiry`] before its body. See [`crate::encoding::field_ttls`].
//!
//! A descriptor starts with the collection ID and the element count. With the flag `IS_EXTENDED`,
//! which only [`crate::Format::V2`] sets, these follow a 16-bit word that holds the home slot of a
//! displaced collection and whether it has hidden ranges. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_resp::integer;

use crate::encoding::field_ttls::FieldExpiry;
use crate::{Changes, ReadError};

const FORMAT: u8 = 2;
const TYPE: u8 = 0x0f;
/// The type code of a hash with field TTLs.
const EXPIRING_HASH: u8 = 8;
const HAS_EXPIRY: u8 = 0x10;
const IS_SPLIT: u8 = 0x20;
const IS_UNEVEN: u8 = 0x40;
const IS_EXTENDED: u8 = 0x80;

/// The bits of a descriptor's extension word.
const HOME_SLOT: u16 = 0x3fff;
const IS_DISPLACED: u16 = 0x4000;
const HAS_HIDDEN: u16 = 0x8000;

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Type {
    String = 0,
    Hash = 1,
    Set = 2,
    SortedSet = 3,
    List = 6,
    Stream = 7,
}

impl Type {
    const ALL: [Type; 6] = [
        Type::String,
        Type::Hash,
        Type::Set,
        Type::SortedSet,
        Type::List,
        Type::Stream,
    ];

    /// Returns the name that the TYPE command reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::List => "list",
            Type::Stream => "stream",
        }
    }
}

/// A key's metadata record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Type,
    /// The expiry time in Unix milliseconds. The key has expired from this time on.
    pub(crate) expires_at_ms: Option<u64>,
    /// Set only for a hash with field TTLs.
    pub(crate) field_expiry: Option<FieldExpiry>,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// A string's value, or all elements of a packed collection.
    Inline(Bytes),
    /// The elements are stored as separate entries.
    Split(Split),
}

/// The descriptor of a collection whose elements are stored as separate entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Split {
    /// The unique collection ID, which prefixes the elements' store keys.
    pub(crate) id: u64,
    /// The slot of the elements, if it is not that of the key. See [`crate::elements::displaced`].
    pub(crate) home: Option<u16>,
    /// Whether some elements may be hidden. See [`crate::elements::hidden`].
    pub(crate) has_hidden: bool,
    /// The number of elements. Only a stream or a string can have 0.
    pub(crate) count: u64,
    pub(crate) ends: Ends,
}

/// The bounds of a collection's live elements, which let range reads skip tombstones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ends {
    /// Hashes and sets are never read from their ends.
    None,
    /// The next sequence number of a small hash or set. See [`crate::values::member_order`].
    Sequence { next: u64 },
    /// The length of a segmented string, and that of a full segment, in bytes.
    Segments { length: u32, segment_bytes: u32 },
    /// The positions of the first and the last element.
    List {
        first: i64,
        last: i64,
        /// Whether the positions are evenly spaced.
        is_even: bool,
        /// The encoded runs of a list that is not even, if they are known.
        runs: Bytes,
    },
    /// The lowest and highest rank keys.
    Scores { lowest: Bytes, highest: Bytes },
    Stream {
        /// A lower bound on the IDs of the entries.
        first: u128,
        /// The last ID assigned, even if its entry has been deleted.
        last: u128,
        /// The highest ID deleted by XDEL.
        deleted: u128,
        /// The number of entries ever added.
        added: u64,
    },
}

impl Head {
    /// Returns the record of a string without a TTL.
    pub(crate) fn string(value: Bytes) -> Head {
        Head {
            kind: Type::String,
            expires_at_ms: None,
            field_expiry: None,
            body: Body::Inline(value),
        }
    }

    /// Returns the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        let expires_at = self.expires_at_ms.map_or(0, |_| size_of::<u64>());
        let body = match &self.body {
            Body::Inline(bytes) => bytes.len(),
            Body::Split(split) => split.bytes(),
        };
        2 + expires_at + self.field_expiry.map_or(0, |_| FieldExpiry::BYTES) + body
    }

    /// Appends the encoded record, which takes [`Head::bytes`] bytes.
    pub(crate) fn encode_into(&self, bytes: &mut BytesMut) {
        let mut flags = match &self.body {
            Body::Inline(_) => 0,
            Body::Split(split) if split.is_extended() => IS_SPLIT | IS_EXTENDED,
            Body::Split(_) => IS_SPLIT,
        };
        if let Body::Split(Split {
            ends: Ends::List { is_even: false, .. },
            ..
        }) = self.body
        {
            flags |= IS_UNEVEN;
        }
        if self.expires_at_ms.is_some() {
            flags |= HAS_EXPIRY;
        }
        let code = self.field_expiry.map_or(self.kind as u8, |_| EXPIRING_HASH);
        bytes.put_slice(&[FORMAT, code | flags]);
        if let Some(expires_at) = self.expires_at_ms {
            bytes.put_u64(expires_at);
        }
        if let Some(field_expiry) = self.field_expiry {
            field_expiry.encode(bytes);
        }
        match &self.body {
            Body::Inline(contents) => bytes.put_slice(contents),
            Body::Split(split) => split.encode(bytes),
        }
    }

    /// Returns whether an encoded record is a string or packed collection without a TTL. Such a
    /// record can be overwritten without decoding it.
    pub(crate) fn is_plain(bytes: &[u8]) -> bool {
        matches!(bytes, [FORMAT, flags, ..] if flags & (IS_SPLIT | HAS_EXPIRY) == 0)
    }

    /// Returns whether an encoded record has a [`Body::Split`].
    pub(crate) fn is_split(bytes: &[u8]) -> bool {
        matches!(bytes, [_, flags, ..] if flags & IS_SPLIT != 0)
    }

    /// Returns the expiry time of an encoded record.
    #[inline]
    pub(crate) fn expiry_of(bytes: &[u8]) -> Option<u64> {
        match bytes {
            [_, flags, rest @ ..] if flags & HAS_EXPIRY != 0 => {
                rest.first_chunk().copied().map(u64::from_be_bytes)
            }
            _ => None,
        }
    }

    /// Returns the earliest expiry time of a field in an encoded record.
    #[inline]
    pub(crate) fn field_expiry_of(bytes: &[u8]) -> Option<u64> {
        match bytes {
            [_, flags, rest @ ..] if flags & TYPE == EXPIRING_HASH => {
                let mut rest = rest.get(8 * usize::from(flags & HAS_EXPIRY != 0)..)?;
                Some(FieldExpiry::decode(&mut rest)?.first_ms())
            }
            _ => None,
        }
    }

    /// Returns the time from which the key does not exist: its own expiry time, or that of its last
    /// field.
    #[inline]
    pub(crate) fn ends_ms(&self) -> Option<u64> {
        match self.field_expiry.and_then(FieldExpiry::last_ms) {
            Some(last_ms) => Some(
                self.expires_at_ms
                    .map_or(last_ms, |key_ms| key_ms.min(last_ms)),
            ),
            None => self.expires_at_ms,
        }
    }

    /// Returns the value and expiry time if an encoded record is an integer string.
    pub(crate) fn number(bytes: &[u8]) -> Option<(i64, Option<u64>)> {
        let (text, expires_at_ms) = Head::plain_string(bytes)?;
        Some((integer::parse(text)?, expires_at_ms))
    }

    /// Returns the value and expiry time if an encoded record holds a string.
    #[inline]
    pub(crate) fn plain_string(bytes: &[u8]) -> Option<(&[u8], Option<u64>)> {
        const EXPIRING: u8 = Type::String as u8 | HAS_EXPIRY;
        match bytes {
            [FORMAT, 0, value @ ..] => Some((value, None)),
            [FORMAT, EXPIRING, rest @ ..] => {
                let (expires_at, value) = rest.split_first_chunk()?;
                Some((value, Some(u64::from_be_bytes(*expires_at))))
            }
            _ => None,
        }
    }

    /// Encodes the record of an integer string.
    pub(crate) fn encode_number(
        number: i64,
        expires_at_ms: Option<u64>,
        changes: &mut Changes<'_>,
    ) -> Bytes {
        let mut text = itoa::Buffer::new();
        let text = text.format(number).as_bytes();
        let flags = expires_at_ms.map_or(0, |_| HAS_EXPIRY);
        let expires_at = expires_at_ms.map(u64::to_be_bytes);
        let expires_at = expires_at.as_ref().map_or(&[][..], |bytes| bytes);
        changes.join(&[&[FORMAT, flags], expires_at, text])
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Head, ReadError> {
        parse(bytes).ok_or_else(unreadable)
    }

    /// Like [`Head::decode`], but leaves the body empty.
    pub(crate) fn decode_header(mut bytes: &[u8]) -> Result<Head, ReadError> {
        Ok(parse_header(&mut bytes).ok_or_else(unreadable)?.0)
    }
}

/// Returns the value in a metadata record, if it is that of a string without segments.
pub fn plain_string(head: &Bytes) -> Option<Bytes> {
    Head::plain_string(head).map(|(value, _)| head.slice_ref(value))
}

fn unreadable() -> ReadError {
    ReadError("a key's metadata record is corrupt or from a later version".into())
}

/// Consumes all but the body. Returns a record with an empty body, and its flags.
#[inline]
fn parse_header(bytes: &mut impl Buf) -> Option<(Head, u8)> {
    if bytes.try_get_u8().ok()? != FORMAT {
        return None;
    }
    let flags = bytes.try_get_u8().ok()?;
    let kind = match flags & TYPE {
        EXPIRING_HASH => Type::Hash,
        code => Type::ALL.into_iter().find(|kind| *kind as u8 == code)?,
    };
    let expires_at_ms = match flags & HAS_EXPIRY {
        0 => None,
        _ => Some(bytes.try_get_u64().ok()?),
    };
    let field_expiry = match flags & TYPE {
        EXPIRING_HASH => Some(FieldExpiry::decode(bytes)?),
        _ => None,
    };
    let body = Body::Inline(Bytes::new());
    let head = Head {
        kind,
        expires_at_ms,
        field_expiry,
        body,
    };
    Some((head, flags))
}

fn parse(mut bytes: Bytes) -> Option<Head> {
    let (head, flags) = parse_header(&mut bytes)?;
    let body = match flags & IS_SPLIT {
        0 => Body::Inline(bytes),
        _ => Body::Split(Split::decode(head.kind, flags, bytes)?),
    };
    Some(Head { body, ..head })
}

impl Split {
    /// Returns whether the collection is displaced or has hidden ranges.
    pub(crate) fn is_extended(&self) -> bool {
        self.home.is_some() || self.has_hidden
    }

    /// Returns whether this is a string whose only segment spans it. See [`crate::values::string`].
    pub(crate) fn is_detached_string(&self) -> bool {
        self.detached_bytes() > 0
    }

    /// Returns the length of a detached string, and otherwise 0.
    pub(crate) fn detached_bytes(&self) -> usize {
        match self.ends {
            Ends::Segments {
                length,
                segment_bytes,
            } if length == segment_bytes => length as usize,
            _ => 0,
        }
    }

    /// Returns the encoded size.
    fn bytes(&self) -> usize {
        let ends = match &self.ends {
            Ends::None => 0,
            Ends::Sequence { .. } | Ends::Segments { .. } => 8,
            Ends::List { runs, .. } => 16 + runs.len(),
            Ends::Stream { .. } => 56,
            Ends::Scores { lowest, highest } => 4 + lowest.len() + highest.len(),
        };
        2 * usize::from(self.is_extended()) + 16 + ends
    }

    fn encode(&self, bytes: &mut BytesMut) {
        if self.is_extended() {
            let home = self.home.map_or(0, |slot| IS_DISPLACED | slot);
            bytes.put_u16(home | if self.has_hidden { HAS_HIDDEN } else { 0 });
        }
        bytes.put_u64(self.id);
        bytes.put_u64(self.count);
        match &self.ends {
            Ends::None => {}
            Ends::Sequence { next } => bytes.put_u64(*next),
            Ends::Segments {
                length,
                segment_bytes,
            } => {
                bytes.put_u32(*length);
                bytes.put_u32(*segment_bytes);
            }
            Ends::List {
                first, last, runs, ..
            } => {
                bytes.put_i64(*first);
                bytes.put_i64(*last);
                bytes.put_slice(runs);
            }
            Ends::Stream {
                first,
                last,
                deleted,
                added,
            } => {
                bytes.put_u128(*first);
                bytes.put_u128(*last);
                bytes.put_u128(*deleted);
                bytes.put_u64(*added);
            }
            Ends::Scores { lowest, highest } => {
                let length = u32::try_from(lowest.len()).expect("a member is shorter than 4 GiB");
                bytes.put_u32(length);
                bytes.put_slice(lowest);
                bytes.put_slice(highest);
            }
        }
    }

    fn decode(kind: Type, flags: u8, mut bytes: Bytes) -> Option<Split> {
        let extension = match flags & IS_EXTENDED {
            0 => 0,
            _ => bytes.try_get_u16().ok()?,
        };
        let id = bytes.try_get_u64().ok()?;
        let count = bytes.try_get_u64().ok()?;
        let ends = match kind {
            Type::String => Ends::Segments {
                length: bytes.try_get_u32().ok()?,
                segment_bytes: bytes.try_get_u32().ok().filter(|bytes| *bytes > 0)?,
            },
            Type::Hash | Type::Set if bytes.is_empty() => Ends::None,
            Type::Hash | Type::Set => Ends::Sequence {
                next: bytes.try_get_u64().ok()?,
            },
            Type::Stream => {
                let (first, last) = (bytes.try_get_u128().ok()?, bytes.try_get_u128().ok()?);
                // Versions without consumer groups neither write nor read the remaining fields.
                let (deleted, added) = match bytes.has_remaining() {
                    true => (bytes.try_get_u128().ok()?, bytes.try_get_u64().ok()?),
                    false => (0, count),
                };
                Ends::Stream {
                    first,
                    last,
                    deleted,
                    added,
                }
            }
            Type::List => Ends::List {
                first: bytes.try_get_i64().ok()?,
                last: bytes.try_get_i64().ok()?,
                is_even: flags & IS_UNEVEN == 0,
                runs: bytes,
            },
            Type::SortedSet => {
                let length = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
                if length > bytes.len() {
                    return None;
                }
                Ends::Scores {
                    lowest: bytes.split_to(length),
                    highest: bytes,
                }
            }
        };
        Some(Split {
            id,
            home: (extension & IS_DISPLACED != 0).then_some(extension & HOME_SLOT),
            has_hidden: extension & HAS_HIDDEN != 0,
            count,
            ends,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Head {
        fn encode(&self) -> Bytes {
            let mut bytes = BytesMut::new();
            self.encode_into(&mut bytes);
            bytes.freeze()
        }
    }

    fn heads() -> Vec<Head> {
        let split = |kind, ends| Head {
            kind,
            expires_at_ms: None,
            field_expiry: None,
            body: Body::Split(Split {
                id: 7,
                home: (kind == Type::Set).then_some(16_383),
                has_hidden: kind == Type::SortedSet,
                count: 500,
                ends,
            }),
        };
        let list = |is_even| Ends::List {
            first: -3,
            last: 4,
            is_even,
            runs: if is_even { "" } else { "runs" }.into(),
        };
        let ids = Ends::Stream {
            first: 1 << 64,
            last: 3 << 64,
            deleted: 2,
            added: 700,
        };
        let scores = Ends::Scores {
            lowest: "low".into(),
            highest: "higher".into(),
        };
        vec![
            Head::string("value".into()),
            Head {
                expires_at_ms: Some(5),
                ..Head::string("".into())
            },
            split(Type::Hash, Ends::None),
            split(Type::Set, Ends::None),
            split(Type::Hash, Ends::Sequence { next: 9 }),
            split(
                Type::String,
                Ends::Segments {
                    length: 9_000,
                    segment_bytes: 8,
                },
            ),
            split(Type::List, list(true)),
            split(Type::List, list(false)),
            split(Type::SortedSet, scores),
            split(Type::Stream, ids),
        ]
    }

    #[test]
    fn records_round_trip() {
        assert_eq!(heads()[0].encode(), Bytes::from_static(b"\x02\x00value"));
        for head in heads() {
            let bytes = head.encode();
            let is_inline = matches!(head.body, Body::Inline(_));
            let is_plain = is_inline && head.expires_at_ms.is_none();
            assert_eq!(Head::is_plain(&bytes), is_plain);
            assert_eq!(head.bytes(), bytes.len());
            assert_eq!(Head::decode(bytes), Ok(head));
        }
    }

    #[test]
    fn integer_fast_path_matches_string_encoding() {
        for (number, expires_at_ms) in [(0, None), (-7, Some(5)), (i64::MIN, None)] {
            let head = Head {
                expires_at_ms,
                ..Head::string(number.to_string().into())
            };
            let bytes =
                Head::encode_number(number, expires_at_ms, &mut Changes::new(&crate::EmptyTable));
            assert_eq!(bytes, head.encode());
            assert_eq!(Head::number(&bytes), Some((number, expires_at_ms)));
        }
        assert_eq!(Head::number(&Head::string("07".into()).encode()), None);
    }

    #[test]
    fn stream_records_without_group_fields_are_readable() {
        let head = heads().pop().unwrap();
        let whole = head.encode();
        let short = Head::decode(whole.slice(..whole.len() - 24)).unwrap();
        let Body::Split(Split { ends, .. }) = short.body else {
            panic!("a stream is split");
        };
        let expected = Ends::Stream {
            first: 1 << 64,
            last: 3 << 64,
            deleted: 0,
            added: 500,
        };
        assert_eq!(ends, expected);
        assert!(Head::decode(whole.slice(..whole.len() - 3)).is_err());
    }

    #[test]
    fn corrupt_records_are_errors() {
        for head in heads().split_off(2) {
            let bytes = head.encode();
            for cut in 0..18 {
                assert!(Head::decode(bytes.slice(..cut)).is_err());
            }
        }
        assert!(Head::decode(Bytes::from_static(b"\x03\x00a")).is_err());
        assert!(Head::decode(Bytes::from_static(b"\x02\x0fa")).is_err());
    }
}
