//! Builds a reply of many strings in its encoded form, so that it needs no memory beyond its size.

use bytes::{Buf, BytesMut};
use rkv_resp::reply::{write_bulk, write_length};
use rkv_resp::{Protocol, Reply, integer};

use crate::server::buffers::BufferShare;

/// The room for the header, which is written last.
const HEADER_BYTES: usize = 24;
/// Redis lists a set of up to this many integers in ascending order.
const MAX_SORTED_INTEGERS: usize = 512;

/// The type of the reply in RESP3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Array,
    Set,
    /// Keys and values alternate.
    Map,
}

/// A reply that is being built.
pub(crate) struct ListReply {
    shape: Shape,
    buffer: BytesMut,
    count: usize,
    /// The members, as long as the reply is a small set of integers.
    integers: Option<Vec<i64>>,
    /// The part of the budget that the builder has reserved for the reply.
    pub(crate) share: BufferShare,
}

impl std::fmt::Debug for ListReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} of {} strings", self.shape, self.count)
    }
}

impl ListReply {
    pub(crate) fn new(shape: Shape, share: BufferShare) -> ListReply {
        ListReply {
            shape,
            buffer: BytesMut::zeroed(HEADER_BYTES),
            count: 0,
            integers: (shape == Shape::Set).then(Vec::new),
            share,
        }
    }

    pub(crate) fn push(&mut self, string: &[u8]) {
        write_bulk(string, &mut self.buffer);
        self.count += 1;
        if let Some(integers) = &mut self.integers {
            match integer::parse(string).filter(|_| self.count <= MAX_SORTED_INTEGERS) {
                Some(number) => integers.push(number),
                None => self.integers = None,
            }
        }
    }

    /// Returns the size of the encoded strings.
    pub(crate) fn bytes(&self) -> usize {
        self.buffer.len() - HEADER_BYTES
    }

    /// Returns the reply, and moves its reservation to `buffers`.
    pub(crate) fn finish(mut self, protocol: Protocol, buffers: &mut BufferShare) -> Reply {
        buffers.absorb(self.share);
        if let Some(mut integers) = self.integers {
            integers.sort_unstable();
            let members = integers.iter().map(|it| Reply::bulk(it.to_string()));
            return Reply::Set(members.collect());
        }
        let (kind, length) = match (self.shape, protocol) {
            (Shape::Set, Protocol::Resp3) => (b'~', self.count),
            (Shape::Map, Protocol::Resp3) => (b'%', self.count / 2),
            _ => (b'*', self.count),
        };
        let mut header = BytesMut::with_capacity(HEADER_BYTES);
        write_length(kind, length, &mut header);
        self.buffer.advance(HEADER_BYTES - header.len());
        self.buffer[..header.len()].copy_from_slice(&header);
        Reply::Written(self.buffer.freeze())
    }
}
