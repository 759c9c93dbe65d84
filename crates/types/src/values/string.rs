//! Strings that are read or written in part.
//!
//! A *plain* string is stored in its metadata record. Under [`Format::V2`], a partial write to a
//! long string converts it to *segments* of a fixed size, each a separate entry keyed by its number.
//! Trailing zeros of a segment are not stored, and neither is a segment of only zeros, so bitmaps
//! are sparse.
//!
//! A long string can also be *detached*: it then has a single segment, so that commands on
//! its metadata neither read nor write the value. Replacing it leaves nothing to the sweeper. A value
//! so large that one entry would delay the other writes of the node has several large segments.

use std::cell::OnceCell;
use std::ops::{Range, RangeInclusive};

use bytes::{Bytes, BytesMut};

use crate::elements::{Elements, Order};
use crate::encoding::head::{Body, Ends, Head, Split, Type};
use crate::error::{Result, TOO_LONG, WRONG_TYPE, reject};
use crate::evaluation::peek::Peeked;
use crate::store::key_layout::Tag;
use crate::{Evaluation, Format, ReadError};

/// Redis's limit on the length of a string, which applies to segmented strings.
const MAX_BYTES: usize = 512 << 20;
/// A string stays plain while it would have at most this many segments.
const MAX_PLAIN_SEGMENTS: usize = 4;
/// A plain string is detached above this multiple of the segment size, 8 KiB, when its TTL changes.
const MAX_REWRITTEN_SEGMENTS: usize = 8;
/// A string that is written whole is detached within these multiples: 64 to 256 KiB. A longer one
/// is often read on a worker thread, where only a single point read cannot conflict with a write.
const DETACHED_SEGMENTS: RangeInclusive<usize> = 65..=256;
/// A string that is written whole is segmented above this multiple of the segment size: 8 MiB.
const MAX_WHOLE_SEGMENTS: usize = 8 << 10;
/// Its segments are larger by this factor, because it is usually read whole too.
const LARGE_SEGMENT_FACTOR: usize = 256;

/// A string opened for reading or writing. Empty if the key does not exist.
pub(crate) struct StringValue {
    key: Bytes,
    expires_at_ms: Option<u64>,
    exists: bool,
    contents: Contents,
    /// Whether the metadata record must be written.
    is_changed: bool,
}

enum Contents {
    Plain(Bytes),
    /// The descriptor, the length, and the value once it has been read.
    Detached(Split, usize, OnceCell<Bytes>),
    Segmented(Segments),
}

/// The descriptor of a segmented string.
struct Segments {
    elements: Elements,
    /// The number of stored segments.
    count: u64,
    /// The length of the string in bytes.
    length: usize,
    segment_bytes: usize,
}

impl StringValue {
    /// Opens the string at `key`. Fails if the key has another type.
    pub(crate) fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<StringValue> {
        StringValue::of(key.clone(), on.head(key)?)
    }

    /// Like [`StringValue::open`], given the key's metadata record.
    pub(crate) fn of(key: Bytes, head: Option<Head>) -> Result<StringValue> {
        let exists = head.is_some();
        let head = head.unwrap_or(Head::string(Bytes::new()));
        let contents = match (head.kind, head.body) {
            (Type::String, Body::Inline(value)) => Contents::Plain(value),
            (Type::String, Body::Split(split)) => {
                let Ends::Segments {
                    length,
                    segment_bytes,
                } = split.ends
                else {
                    unreachable!("a string's metadata has its length");
                };
                if split.is_detached_string() {
                    Contents::Detached(split, length as usize, OnceCell::new())
                } else {
                    Contents::Segmented(Segments {
                        elements: Elements::of(&key, &split),
                        count: split.count,
                        length: length as usize,
                        segment_bytes: segment_bytes as usize,
                    })
                }
            }
            _ => return reject(WRONG_TYPE),
        };
        Ok(StringValue {
            key,
            expires_at_ms: head.expires_at_ms,
            exists,
            contents,
            is_changed: false,
        })
    }

    /// Writes the metadata record if it has changed.
    pub(crate) fn save(self, on: &mut Evaluation<'_>) {
        if !self.is_changed {
            return;
        }
        let body = match self.contents {
            Contents::Plain(value) => Body::Inline(value),
            Contents::Detached(split, ..) => Body::Split(split),
            Contents::Segmented(segments) => segments.body(),
        };
        let head = Head {
            kind: Type::String,
            expires_at_ms: self.expires_at_ms,
            field_expiry: None,
            body,
        };
        on.put_head(&self.key, head);
    }

    pub(crate) fn exists(&self) -> bool {
        self.exists
    }

    pub(crate) fn is_segmented(&self) -> bool {
        matches!(self.contents, Contents::Segmented(_))
    }

    pub(crate) fn len(&self) -> usize {
        match &self.contents {
            Contents::Plain(value) => value.len(),
            Contents::Detached(_, length, _) => *length,
            Contents::Segmented(segments) => segments.length,
        }
    }

    /// Returns the value, unless the string is segmented.
    fn unsegmented(&self, on: &Evaluation<'_>) -> Result<Option<&Bytes>> {
        let (split, length, cell) = match &self.contents {
            Contents::Plain(value) => return Ok(Some(value)),
            Contents::Segmented(_) => return Ok(None),
            Contents::Detached(_, _, cell) if cell.get().is_some() => return Ok(cell.get()),
            Contents::Detached(split, length, cell) => (split, *length, cell),
        };
        let elements = Elements::of(&self.key, split);
        let stored = elements.get(on, &elements.key(on, Tag::Segment, &[&[0; 4]]))?;
        if stored.is_none() && split.count > 0 {
            return Err(ReadError("the value of a string is missing".into()).into());
        }
        let value = match stored.unwrap_or_default() {
            value if value.len() >= length => value,
            value => on.allocate(length, || Ok(padded(&value, length)))?,
        };
        Ok(Some(cell.get_or_init(|| value)))
    }

    /// Returns the bytes in `range`, which is clamped to the string's length.
    pub(crate) fn read(&self, on: &Evaluation<'_>, range: Range<usize>) -> Result<Bytes> {
        let range = range.start.min(self.len())..range.end.min(self.len());
        if let Some(value) = self.unsegmented(on)? {
            return Ok(value.slice(range));
        }
        check_in_memory(on, range.len())?;
        // A sparse string takes much more memory than what is read for it.
        on.allocate(range.len(), || {
            let mut value = BytesMut::zeroed(range.len());
            self.visit(on, range.clone(), range.len(), |offset, piece| {
                value[offset - range.start..][..piece.len()].copy_from_slice(piece);
                true
            })?;
            Ok(value.freeze())
        })
    }

    /// Passes the stored pieces within `range` and their offsets to `visit`, in order, until it
    /// returns `false`. All other bytes are zero. About `expected_bytes` will be visited. The
    /// callback must not read the table.
    pub(crate) fn visit(
        &self,
        on: &Evaluation<'_>,
        range: Range<usize>,
        expected_bytes: usize,
        mut visit: impl FnMut(usize, &[u8]) -> bool,
    ) -> Result<()> {
        let mut clipped = |offset: usize, piece: &[u8]| {
            let (start, end) = (range.start.max(offset), range.end.min(offset + piece.len()));
            start >= end || visit(start, &piece[start - offset..end - offset])
        };
        let segments = match &self.contents {
            _ if range.is_empty() => return Ok(()),
            Contents::Segmented(segments) => segments,
            _ => {
                clipped(0, self.unsegmented(on)?.map_or(&[], |value| value));
                return Ok(());
            }
        };
        let (elements, size) = (segments.elements, segments.segment_bytes);
        let (first, end) = (range.start / size, range.end.div_ceil(size));
        let from = segments.key(on, first);
        if end == first + 1 {
            clipped(first * size, &elements.get(on, &from)?.unwrap_or_default());
            return Ok(());
        }
        let bounds = (&from[..], &segments.key(on, end)[..]);
        let expected = (expected_bytes / size + 2) as u64;
        elements.visit(on, bounds, Order::Ascending, expected, |key, segment| {
            let number = key.last_chunk().copied().map_or(0, u32::from_be_bytes);
            Ok(clipped(number as usize * size, segment))
        })
    }

    /// Prepares for writes below offset `end`, and pads the string with zeros to that length. Fails
    /// without writing if the string would be too long.
    pub(crate) fn grow(&mut self, on: &mut Evaluation<'_>, end: usize) -> Result<()> {
        let length = end.max(self.len());
        let segment_bytes = on.context.limits.segment_bytes.max(1);
        let is_long =
            length > (MAX_PLAIN_SEGMENTS * segment_bytes).min(on.context.limits.value_bytes);
        let may_segment = self.is_segmented() || on.context.format >= Format::V2;
        check_length(on, length, may_segment)?;
        if !may_segment {
            on.spend(0, length)?;
        }
        if let Contents::Detached(split, ..) = &self.contents {
            let value = self.read(on, 0..length)?;
            on.drop_collection(&self.key, split);
            (self.contents, self.is_changed) = (Contents::Plain(value), true);
        }
        self.is_changed |= length > self.len() || !self.exists;
        match &mut self.contents {
            Contents::Segmented(segments) => segments.length = length,
            Contents::Plain(value) if may_segment && is_long => {
                let segments = Segments::create(on, &self.key, value, length, segment_bytes);
                (self.contents, self.is_changed) = (Contents::Segmented(segments), true);
            }
            Contents::Plain(value) if length > value.len() => *value = padded(value, length),
            Contents::Plain(_) | Contents::Detached(..) => {}
        }
        Ok(())
    }

    /// Overwrites the bytes from `offset` on, within the length given to [`StringValue::grow`].
    pub(crate) fn write(
        &mut self,
        on: &mut Evaluation<'_>,
        mut offset: usize,
        mut bytes: &[u8],
    ) -> Result<()> {
        let segments = match &mut self.contents {
            Contents::Segmented(segments) => segments,
            Contents::Detached(..) => unreachable!("`grow` converts a detached string"),
            Contents::Plain(value) => {
                // Only the first write copies the value; later ones find it unshared.
                let mut changed = BytesMut::from(std::mem::take(value));
                changed[offset..][..bytes.len()].copy_from_slice(bytes);
                (*value, self.is_changed) = (changed.freeze(), true);
                return Ok(());
            }
        };
        let (count, written, size) = (segments.count, on.changes.bytes(), segments.segment_bytes);
        while !bytes.is_empty() {
            let (key, start) = (segments.key(on, offset / size), offset % size);
            let (piece, rest) = bytes.split_at(bytes.len().min(size - start));
            let before = segments.elements.get(on, &key)?;
            let old = before.as_deref().unwrap_or_default();
            let mut segment = BytesMut::zeroed(old.len().max(start + piece.len()));
            segment[..old.len()].copy_from_slice(old);
            segment[start..][..piece.len()].copy_from_slice(piece);
            segments.put(on, key, segment.freeze(), before.is_some());
            (offset, bytes) = (offset + piece.len(), rest);
        }
        // WATCH and keyspace events only notice a command that writes something.
        self.is_changed |= segments.count != count || on.changes.bytes() == written;
        Ok(())
    }
}

impl Segments {
    /// Stores `value`, padded with zeros to `length`, as new segments of `key`.
    fn create(
        on: &mut Evaluation<'_>,
        key: &[u8],
        value: &Bytes,
        length: usize,
        segment_bytes: usize,
    ) -> Segments {
        let mut segments = Segments {
            elements: Elements::create(on, key),
            count: 0,
            length,
            segment_bytes,
        };
        for (number, segment) in value.chunks(segment_bytes).enumerate() {
            segments.put(
                on,
                segments.key(on, number),
                value.slice_ref(segment),
                false,
            );
        }
        segments
    }

    fn body(&self) -> Body {
        let fits = |bytes| u32::try_from(bytes).expect("a string is shorter than 4 GiB");
        let ends = Ends::Segments {
            length: fits(self.length),
            segment_bytes: fits(self.segment_bytes),
        };
        Body::Split(self.elements.split(self.count, ends))
    }

    fn key(&self, on: &Evaluation<'_>, number: usize) -> Bytes {
        let number = u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes();
        self.elements.key(on, Tag::Segment, &[&number])
    }

    /// Stores a segment without its trailing zeros.
    fn put(&mut self, on: &mut Evaluation<'_>, key: Bytes, segment: Bytes, existed: bool) {
        self.count -= u64::from(existed);
        match segment.iter().rposition(|byte| *byte != 0) {
            Some(last) => {
                self.elements.put(on, key, segment.slice(..=last));
                self.count += 1;
            }
            None if existed => on.changes.delete(key),
            None => {}
        }
    }
}

/// Returns `value`, extended with zeros to `length` bytes.
fn padded(value: &[u8], length: usize) -> Bytes {
    let mut padded = BytesMut::zeroed(length);
    padded[..value.len()].copy_from_slice(value);
    padded.freeze()
}

/// Fails if a string of `length` bytes cannot be stored.
fn check_length(on: &Evaluation<'_>, length: usize, may_segment: bool) -> Result<()> {
    let max_bytes = on.context.limits.value_bytes;
    if length > MAX_BYTES {
        reject(TOO_LONG)
    } else if length > max_bytes && !may_segment {
        reject(format!(
            "ERR a value has at most {max_bytes} bytes (limits.value_bytes); after `rkv cluster \
             upgrade`, this command can extend a string to 512 MiB"
        ))
    } else {
        Ok(())
    }
}

/// Fails if a command may not hold `bytes` bytes of a segmented string in memory. A sparse string
/// can be much longer than anything that is stored.
pub(crate) fn check_in_memory(on: &Evaluation<'_>, bytes: usize) -> Result<()> {
    let max_bytes =
        (on.context.limits.value_bytes.saturating_mul(2)).max(on.context.limits.request_bytes);
    match bytes <= max_bytes {
        true => Ok(()),
        false => reject(format!(
            "ERR a command handles at most {max_bytes} bytes of a string at once \
             (limits.request_bytes): use GETRANGE and SETRANGE on smaller parts"
        )),
    }
}

impl Evaluation<'_> {
    /// Replaces the key, whatever its type, with a string.
    pub(crate) fn replace_with_string(
        &mut self,
        key: &[u8],
        value: Bytes,
        expires_at_ms: Option<u64>,
    ) -> Result<()> {
        let head = |body| Head {
            kind: Type::String,
            expires_at_ms,
            field_expiry: None,
            body,
        };
        let segments = self.segments_for(&value);
        let body = if segments > MAX_WHOLE_SEGMENTS {
            self.in_large_segments(key, &value)
        } else if !DETACHED_SEGMENTS.contains(&segments) {
            Body::Inline(value)
        } else if let Some(Body::Split(split)) = self.head(key)?.map(|head| head.body)
            && split.is_detached_string()
        {
            // Overwriting the segment leaves no tombstone.
            let body = self.detach(Elements::of(key, &split), value);
            self.put_head(key, head(body));
            return Ok(());
        } else {
            let elements = Elements::create(self, key);
            self.detach(elements, value)
        };
        self.replace(key, head(body))
    }

    /// Writes a key's metadata record with another expiry time. Detaches a long plain string, so
    /// that the next change does not write the value again.
    pub(crate) fn put_expiry(&mut self, key: &[u8], head: Head, expires_at_ms: Option<u64>) {
        let body = match (head.kind, head.body) {
            (Type::String, Body::Inline(value)) => match self.segments_for(&value) {
                ..=MAX_REWRITTEN_SEGMENTS => Body::Inline(value),
                segments if segments > MAX_WHOLE_SEGMENTS => self.in_large_segments(key, &value),
                segments if segments > *DETACHED_SEGMENTS.end() => Body::Inline(value),
                _ => {
                    let elements = Elements::create(self, key);
                    self.detach(elements, value)
                }
            },
            (_, body) => body,
        };
        self.put_head(
            key,
            Head {
                expires_at_ms,
                body,
                ..head
            },
        );
    }

    /// Returns a value's length in segments, or 0 if the format has none.
    #[inline]
    fn segments_for(&self, value: &[u8]) -> usize {
        match self.context.format >= Format::V2 {
            true => value
                .len()
                .div_ceil(self.context.limits.segment_bytes.max(1)),
            false => 0,
        }
    }

    /// Stores a value in large segments, and returns the body of its record.
    fn in_large_segments(&mut self, key: &[u8], value: &Bytes) -> Body {
        let segment_bytes = self.context.limits.segment_bytes.max(1) * LARGE_SEGMENT_FACTOR;
        Segments::create(self, key, value, value.len(), segment_bytes).body()
    }

    /// Stores a value as one segment, and returns the body of its record.
    fn detach(&mut self, elements: Elements, value: Bytes) -> Body {
        let segments = Segments {
            elements,
            count: 1,
            length: value.len(),
            segment_bytes: value.len(),
        };
        // Trailing zeros are stored too, so that a read needs no padded copy.
        elements.put(self, segments.key(self, 0), value);
        segments.body()
    }

    /// Lends a string's value to `see`, which must not read the table. Returns `None` if the key is
    /// missing, and fails if it has another type.
    pub(crate) fn see_string<T>(
        &mut self,
        key: &[u8],
        mut see: impl FnMut(&[u8]) -> T,
    ) -> Result<Option<T>> {
        match self.peek(key, |value, _| see(value))? {
            Peeked::Missing => Ok(None),
            Peeked::Plain(seen) => Ok(Some(seen)),
            Peeked::Other(head) => match self.value_of(key, head)? {
                Some(value) => Ok(Some(see(&value))),
                None => reject(WRONG_TYPE),
            },
        }
    }

    /// Returns the whole value of the key with this metadata record, or `None` for a collection.
    pub(crate) fn value_of(&self, key: &[u8], head: Head) -> Result<Option<Bytes>> {
        match (head.kind, head.body) {
            (Type::String, Body::Inline(value)) => Ok(Some(value)),
            (Type::String, body) => {
                let head = Head { body, ..head };
                let string = StringValue::of(Bytes::copy_from_slice(key), Some(head))?;
                string.read(self, 0..usize::MAX).map(Some)
            }
            _ => Ok(None),
        }
    }
}
