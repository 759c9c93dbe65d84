//! A key's own entry: its type, when it ends, and a string's bytes, a small collection whole, or what is to be known of
//! a large one.
//!
//! Format 2, a byte of type and flags, 8 bytes of deadline if there is one, the body. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_resp::integer;

use crate::{Changes, Unreadable};

const FORMAT: u8 = 2;
const TYPE: u8 = 0x0f;
const HAS_DEADLINE: u8 = 0x10;
const IS_SPLIT: u8 = 0x20;
const IS_UNEVEN: u8 = 0x40;

/// What a key holds.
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

    /// As the command TYPE names it.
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

/// A key's own entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Type,
    /// The key is gone from this time on, in unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// A string's bytes, or all parts of a small collection.
    Whole(Bytes),
    /// The parts are entries.
    Split(Split),
}

/// A collection whose parts are entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Split {
    /// Under which its parts lie; each collection has another.
    pub(crate) id: u64,
    /// How many members, fields or elements; 0 only of a stream.
    pub(crate) count: u64,
    pub(crate) ends: Ends,
}

/// Between which entries the parts lie, so that no range begins among entries that were deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ends {
    /// Hashes and sets are not read from their ends.
    None,
    /// The positions of the first and the last element.
    List {
        first: i64,
        last: i64,
        /// Whether all positions between them are equally far from each other.
        is_even: bool,
    },
    /// The lowest and the highest entry by score.
    Scores { lowest: Bytes, highest: Bytes },
    Stream {
        /// No entry lies before this id.
        first: u128,
        /// The last that was given, whether its entry is there or not.
        last: u128,
        /// The highest that was deleted by its id.
        deleted: u128,
        /// How many entries there ever were.
        added: u64,
    },
}

impl Head {
    /// A string without a deadline.
    pub(crate) fn string(value: Bytes) -> Head {
        Head {
            kind: Type::String,
            deadline_ms: None,
            body: Body::Whole(value),
        }
    }

    /// The bytes of a string; none of a collection.
    pub(crate) fn into_string(self) -> Option<Bytes> {
        match (self.kind, self.body) {
            (Type::String, Body::Whole(value)) => Some(value),
            _ => None,
        }
    }

    /// How long it is when it is encoded.
    pub(crate) fn bytes(&self) -> usize {
        let deadline = self.deadline_ms.map_or(0, |_| size_of::<u64>());
        let body = match &self.body {
            Body::Whole(bytes) => bytes.len(),
            Body::Split(split) => split.bytes(),
        };
        2 + deadline + body
    }

    /// Appends its [`Head::bytes`].
    pub(crate) fn encode_into(&self, bytes: &mut BytesMut) {
        let mut flags = match &self.body {
            Body::Whole(_) => 0,
            Body::Split(_) => IS_SPLIT,
        };
        if let Body::Split(Split {
            ends: Ends::List { is_even: false, .. },
            ..
        }) = self.body
        {
            flags |= IS_UNEVEN;
        }
        if self.deadline_ms.is_some() {
            flags |= HAS_DEADLINE;
        }
        bytes.put_slice(&[FORMAT, self.kind as u8 | flags]);
        if let Some(deadline) = self.deadline_ms {
            bytes.put_u64(deadline);
        }
        match &self.body {
            Body::Whole(whole) => bytes.put_slice(whole),
            Body::Split(split) => split.encode(bytes),
        }
    }

    /// Whether an entry holds a value or a small collection that does not end: whoever replaces it needs to know no more.
    pub(crate) fn is_plain(bytes: &[u8]) -> bool {
        matches!(bytes, [FORMAT, flags, ..] if flags & (IS_SPLIT | HAS_DEADLINE) == 0)
    }

    /// The number that a string's entry holds, and its deadline.
    pub(crate) fn number(bytes: &[u8]) -> Option<(i64, Option<u64>)> {
        const ENDS: u8 = Type::String as u8 | HAS_DEADLINE;
        let (deadline_ms, text) = match bytes {
            [FORMAT, 0, text @ ..] => (None, text),
            [FORMAT, ENDS, rest @ ..] => {
                let (deadline, text) = rest.split_first_chunk()?;
                (Some(u64::from_be_bytes(*deadline)), text)
            }
            _ => return None,
        };
        Some((integer::parse(text)?, deadline_ms))
    }

    /// The entry of a string that is a number.
    pub(crate) fn encode_number(
        number: i64,
        deadline_ms: Option<u64>,
        changes: &mut Changes<'_>,
    ) -> Bytes {
        let mut text = itoa::Buffer::new();
        let text = text.format(number).as_bytes();
        let flags = deadline_ms.map_or(0, |_| HAS_DEADLINE);
        let deadline = deadline_ms.map(u64::to_be_bytes);
        let deadline = deadline.as_ref().map_or(&[][..], |bytes| bytes);
        changes.join(&[&[FORMAT, flags], deadline, text])
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Head, Unreadable> {
        parse(bytes)
            .ok_or_else(|| Unreadable("a key's entry is damaged, or of a later version".into()))
    }
}

fn parse(mut bytes: Bytes) -> Option<Head> {
    if bytes.try_get_u8().ok()? != FORMAT {
        return None;
    }
    let flags = bytes.try_get_u8().ok()?;
    let kind = Type::ALL
        .into_iter()
        .find(|kind| *kind as u8 == flags & TYPE)?;
    let deadline_ms = match flags & HAS_DEADLINE {
        0 => None,
        _ => Some(bytes.try_get_u64().ok()?),
    };
    let body = match flags & IS_SPLIT {
        0 => Body::Whole(bytes),
        _ => Body::Split(Split::decode(kind, flags & IS_UNEVEN == 0, bytes)?),
    };
    Some(Head {
        kind,
        deadline_ms,
        body,
    })
}

impl Split {
    /// How long it is when it is encoded.
    fn bytes(&self) -> usize {
        let ends = match &self.ends {
            Ends::None => 0,
            Ends::List { .. } => 16,
            Ends::Stream { .. } => 56,
            Ends::Scores { lowest, highest } => 4 + lowest.len() + highest.len(),
        };
        16 + ends
    }

    fn encode(&self, bytes: &mut BytesMut) {
        bytes.put_u64(self.id);
        bytes.put_u64(self.count);
        match &self.ends {
            Ends::None => {}
            Ends::List { first, last, .. } => {
                bytes.put_i64(*first);
                bytes.put_i64(*last);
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

    fn decode(kind: Type, is_even: bool, mut bytes: Bytes) -> Option<Split> {
        let id = bytes.try_get_u64().ok()?;
        let count = bytes.try_get_u64().ok()?;
        let ends = match kind {
            Type::String => return None,
            Type::Hash | Type::Set => Ends::None,
            Type::Stream => {
                let (first, last) = (bytes.try_get_u128().ok()?, bytes.try_get_u128().ok()?);
                // Versions without groups of consumers end here, and take no notice of the rest.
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
                is_even,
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
        Some(Split { id, count, ends })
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
            deadline_ms: None,
            body: Body::Split(Split {
                id: 7,
                count: 500,
                ends,
            }),
        };
        let list = |is_even| Ends::List {
            first: -3,
            last: 4,
            is_even,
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
                deadline_ms: Some(5),
                ..Head::string("".into())
            },
            split(Type::Hash, Ends::None),
            split(Type::List, list(true)),
            split(Type::List, list(false)),
            split(Type::SortedSet, scores),
            split(Type::Stream, ids),
        ]
    }

    /// Lost without it: what one version wrote, another cannot read.
    #[test]
    fn what_is_written_is_read() {
        assert_eq!(heads()[0].encode(), Bytes::from_static(b"\x02\x00value"));
        for head in heads() {
            let bytes = head.encode();
            let is_whole = matches!(head.body, Body::Whole(_));
            let is_plain = is_whole && head.deadline_ms.is_none();
            assert_eq!(Head::is_plain(&bytes), is_plain);
            assert_eq!(head.bytes(), bytes.len());
            assert_eq!(Head::decode(bytes), Ok(head));
        }
    }

    /// Lost without it: a counter loses its deadline, or is another number than the one that was written.
    #[test]
    fn numbers_are_strings() {
        for (number, deadline_ms) in [(0, None), (-7, Some(5)), (i64::MIN, None)] {
            let head = Head {
                deadline_ms,
                ..Head::string(number.to_string().into())
            };
            let bytes =
                Head::encode_number(number, deadline_ms, &mut Changes::new(&crate::Nothing));
            assert_eq!(bytes, head.encode());
            assert_eq!(Head::number(&bytes), Some((number, deadline_ms)));
        }
        assert_eq!(Head::number(&Head::string("07".into()).encode()), None);
    }

    /// Lost without it: streams of the first version that had any cannot be read.
    #[test]
    fn short_heads_of_streams_are_read() {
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

    /// Lost without it: a panic for bytes that a disk has damaged.
    #[test]
    fn damaged_heads_are_errors() {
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
