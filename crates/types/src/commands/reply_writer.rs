//! Builds a reply with many elements from borrowed data.
//!
//! For a client, the elements are encoded as they arrive, into one [`Reply::Written`]. A script
//! inspects its replies, and so gets a [`Reply`] per element.

use bytes::{Buf, Bytes};
use rkv_resp::reply::push_double;
use rkv_resp::{Protocol, Reply};

use crate::encoding::pack::strings;
use crate::error::Result;
use crate::store::budget::ELEMENT_BYTES;
use crate::{Budget, Evaluation};

/// The space before the elements for the reply's header, which is written last.
const HEADER_BYTES: usize = 24;
/// The initial capacity of an encoded reply.
const INITIAL_BYTES: usize = 1 << 10;

/// The variant of [`Reply`] to build. Two consecutive elements form an item of a map or of pairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Array,
    Set,
    Map,
    Pairs,
}

/// An unfinished reply. Its memory is charged to the budget before it is allocated.
pub(super) struct ReplyWriter<'t> {
    shape: Shape,
    budget: Option<&'t Budget>,
    /// The protocol of `encoded`; `None` if the elements are in `values`.
    protocol: Option<Protocol>,
    encoded: Vec<u8>,
    values: Vec<Reply>,
    count: usize,
    /// A reused buffer for the text of a number.
    digits: String,
}

impl<'t> ReplyWriter<'t> {
    pub(super) fn new(on: &Evaluation<'t>, shape: Shape) -> ReplyWriter<'t> {
        let mut encoded = Vec::new();
        if on.reply_protocol.is_some() {
            encoded.reserve(INITIAL_BYTES);
            encoded.resize(HEADER_BYTES, 0);
        }
        ReplyWriter {
            shape,
            budget: on.changes.budget,
            protocol: on.reply_protocol,
            encoded,
            values: Vec::new(),
            count: 0,
            digits: String::new(),
        }
    }

    /// Starts a reply for [`ReplyWriter::scored`].
    pub(super) fn for_members(on: &Evaluation<'t>, with_scores: bool) -> ReplyWriter<'t> {
        ReplyWriter::new(
            on,
            if with_scores {
                Shape::Pairs
            } else {
                Shape::Array
            },
        )
    }

    /// Starts an element with `bytes` bytes of data.
    #[inline]
    fn begin(&mut self, bytes: usize) -> Result<()> {
        if let Some(budget) = self.budget {
            // The framing of a short bulk string takes six bytes.
            budget.reserve(bytes + self.protocol.map_or(ELEMENT_BYTES, |_| 6))?;
        }
        if self.shape == Shape::Pairs
            && self.protocol == Some(Protocol::Resp3)
            && self.count.is_multiple_of(2)
        {
            put_header(b'*', 2, &mut self.encoded);
        }
        self.count += 1;
        Ok(())
    }

    #[inline]
    pub(super) fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        self.begin(bytes.len())?;
        match self.protocol {
            Some(_) => put_bulk(bytes, &mut self.encoded),
            None => self.values.push(copied(bytes)),
        }
        Ok(())
    }

    /// Adds a bulk string, or a null.
    pub(super) fn optional(&mut self, bytes: Option<&[u8]>) -> Result<()> {
        if let Some(bytes) = bytes {
            return self.bulk(bytes);
        }
        self.begin(0)?;
        match self.protocol {
            Some(Protocol::Resp2) => self.encoded.extend_from_slice(b"$-1\r\n"),
            Some(Protocol::Resp3) => self.encoded.extend_from_slice(b"_\r\n"),
            None => self.values.push(Reply::Null),
        }
        Ok(())
    }

    /// Adds a member, and its score if the reply consists of pairs.
    #[inline]
    pub(super) fn scored(&mut self, member: &[u8], score: f64) -> Result<()> {
        self.bulk(member)?;
        match self.protocol {
            _ if self.shape != Shape::Pairs => {}
            Some(Protocol::Resp2) => self.double_as_bulk(score)?,
            Some(Protocol::Resp3) => {
                self.digits.clear();
                push_double(score, &mut self.digits);
                self.begin(self.digits.len())?;
                self.encoded.push(b',');
                self.encoded.extend_from_slice(self.digits.as_bytes());
                self.encoded.extend_from_slice(b"\r\n");
            }
            None => {
                self.begin(0)?;
                self.values.push(Reply::Double(score));
            }
        }
        Ok(())
    }

    /// Adds a number as a bulk string, whatever the protocol.
    pub(super) fn double_as_bulk(&mut self, number: f64) -> Result<()> {
        let mut digits = std::mem::take(&mut self.digits);
        digits.clear();
        push_double(number, &mut digits);
        self.bulk(digits.as_bytes())?;
        self.digits = digits;
        Ok(())
    }

    /// Adds a stream entry: its ID, and an array of its packed fields and values.
    pub(super) fn stream_entry(&mut self, id: &[u8], packed: &[u8]) -> Result<()> {
        let count = strings(packed).count();
        self.begin(id.len() + packed.len() + 5 * count)?;
        if self.protocol.is_none() {
            let fields = strings(packed).map(|string| string.map(copied));
            let fields = Reply::Array(fields.collect::<Result<_, _>>()?);
            self.values.push(Reply::Array(vec![copied(id), fields]));
            return Ok(());
        }
        put_header(b'*', 2, &mut self.encoded);
        put_bulk(id, &mut self.encoded);
        put_header(b'*', count, &mut self.encoded);
        for string in strings(packed) {
            put_bulk(string?, &mut self.encoded);
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn finish(mut self) -> Reply {
        let (kind, length) = match (self.protocol, self.shape) {
            (None, Shape::Array) => return Reply::Array(self.values),
            (None, Shape::Set) => return Reply::Set(self.values),
            (None, Shape::Map) => return Reply::Map(paired(self.values)),
            (None, Shape::Pairs) => return Reply::Pairs(paired(self.values)),
            (Some(Protocol::Resp2), _) | (_, Shape::Array) => (b'*', self.count),
            (_, Shape::Set) => (b'~', self.count),
            (_, Shape::Map) => (b'%', self.count / 2),
            (_, Shape::Pairs) => (b'*', self.count / 2),
        };
        let end = self.encoded.len();
        put_header(kind, length, &mut self.encoded);
        let start = HEADER_BYTES - (self.encoded.len() - end);
        self.encoded.copy_within(end.., start);
        self.encoded.truncate(end);
        let mut encoded = Bytes::from(self.encoded);
        encoded.advance(start);
        Reply::Written(encoded)
    }
}

fn copied(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

fn paired(values: Vec<Reply>) -> Vec<(Reply, Reply)> {
    let mut values = values.into_iter();
    std::iter::from_fn(|| values.next().zip(values.next())).collect()
}

/// Appends a header such as `$5`. Short ones have a fixed size, which avoids a call to `memcpy`.
#[inline]
fn put_header(kind: u8, length: usize, out: &mut Vec<u8>) {
    let digit = |number: usize| b'0' + number as u8;
    match length {
        ..10 => out.extend_from_slice(&[kind, digit(length), b'\r', b'\n']),
        10..100 => {
            out.extend_from_slice(&[kind, digit(length / 10), digit(length % 10), b'\r', b'\n'])
        }
        _ => {
            out.push(kind);
            out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

#[inline]
fn put_bulk(bytes: &[u8], out: &mut Vec<u8>) {
    // What follows a long string must not double the buffer.
    out.reserve(bytes.len() + 2 * HEADER_BYTES);
    put_header(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}
