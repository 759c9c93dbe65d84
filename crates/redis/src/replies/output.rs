//! Buffers encoded replies for a client.
//!
//! Small replies are concatenated and sent together. Large values are sent without copying.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply};

use crate::server::buffers::MAX_REUSED_BYTES;

/// Minimum size of a value that is sent without copying. Below it, a copy is cheaper than a
/// separate slice.
pub(crate) const MIN_ZERO_COPY_BYTES: usize = 16 << 10;
/// An empty buffer with a larger capacity is freed.
const KEPT_BYTES: usize = 64 << 10;
/// The list of unflushed offsets is freed if its capacity is larger.
const KEPT_OFFSETS: usize = 64;
/// Maximum number of slices per system call.
pub(crate) const MAX_SLICES: usize = 32;

/// A chunk of the output.
#[derive(Debug)]
struct Part {
    bytes: Bytes,
    /// Its original size if other connections share it, or else 0.
    shared_bytes: usize,
}

impl Part {
    fn owned(bytes: Bytes) -> Part {
        Part {
            bytes,
            shared_bytes: 0,
        }
    }
}

/// The unsent output of one connection.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The chunks that precede `tail`.
    parts: VecDeque<Part>,
    tail: BytesMut,
    len: usize,
    /// The sent bytes of the first chunk, which is freed only as a whole.
    retained: usize,
    /// The sum of [`Part::shared_bytes`].
    shared_bytes: usize,
    /// The offsets of OK replies for writes that are not flushed yet. No output is sent until they
    /// are.
    unflushed: Vec<usize>,
}

impl Output {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of unsent bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of bytes that the unsent output keeps in memory, except shared ones.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.len + self.retained - self.shared_bytes
    }

    /// Returns the size of the chunks from [`Output::push_shared`] that are not fully sent.
    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// Appends encoded output without copying it. Its owner accounts for its memory.
    pub(crate) fn push_shared(&mut self, bytes: Bytes) {
        let shared_bytes = bytes.len();
        self.len += shared_bytes;
        self.shared_bytes += shared_bytes;
        self.parts
            .push_back(Part::owned(self.tail.split().freeze()));
        self.parts.push_back(Part {
            bytes,
            shared_bytes,
        });
    }

    /// Appends a reply.
    pub(crate) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        let before = self.tail.len();
        match reply {
            Reply::Bulk(body) if body.len() >= MIN_ZERO_COPY_BYTES => {
                write_length(b'$', body.len(), &mut self.tail);
                self.len += self.tail.len() - before + body.len() + 2;
                self.parts
                    .push_back(Part::owned(self.tail.split().freeze()));
                self.parts.push_back(Part::owned(body.clone()));
                self.tail.extend_from_slice(b"\r\n");
            }
            Reply::Written(bytes) if bytes.len() >= MIN_ZERO_COPY_BYTES => {
                self.len += bytes.len();
                self.parts
                    .push_back(Part::owned(self.tail.split().freeze()));
                self.parts.push_back(Part::owned(bytes.clone()));
            }
            reply => {
                reply.write(protocol, &mut self.tail);
                self.len += self.tail.len() - before;
                if self.tail.len() > MAX_REUSED_BYTES {
                    self.seal_tail();
                }
            }
        }
    }

    /// Turns the tail into a chunk. Behind a backlog, first frees its spare capacity, which can equal
    /// its length and counts against no limit.
    fn seal_tail(&mut self) {
        let tail = std::mem::take(&mut self.tail);
        let is_wasteful = tail.capacity() - tail.len() > tail.len() / 8;
        let bytes = match is_wasteful && !self.parts.is_empty() {
            true => Bytes::copy_from_slice(&tail),
            false => tail.freeze(),
        };
        self.parts.push_back(Part::owned(bytes));
    }

    /// Appends an OK that is valid only once its write has been flushed.
    pub(crate) fn push_unflushed(&mut self, protocol: Protocol) {
        self.unflushed.push(self.len);
        self.push(&Reply::OK, protocol);
    }

    /// Records that all pending writes have been flushed.
    pub(crate) fn mark_flushed(&mut self) {
        match self.unflushed.capacity() > KEPT_OFFSETS {
            true => self.unflushed = Vec::new(),
            false => self.unflushed.clear(),
        }
    }

    /// Replaces the OK of each unflushed write with `error`, and returns their number.
    pub(crate) fn fail_unflushed(&mut self, error: &Reply) -> usize {
        let mut unsent = BytesMut::with_capacity(self.len);
        self.parts.drain(..).for_each(|part| unsent.put(part.bytes));
        self.shared_bytes = 0;
        unsent.put(self.tail.split());
        let (mut ok, mut text) = (BytesMut::new(), BytesMut::new());
        Reply::OK.write(Protocol::Resp2, &mut ok);
        error.write(Protocol::Resp2, &mut text);
        let mut from = 0;
        for at in &self.unflushed {
            self.tail.put_slice(&unsent[from..*at]);
            self.tail.put_slice(&text);
            from = at + ok.len();
        }
        self.tail.put_slice(&unsent[from..]);
        (self.len, self.retained) = (self.tail.len(), 0);
        let count = self.unflushed.len();
        self.mark_flushed();
        count
    }

    /// Fills `slices` with the start of the output and returns the number of slices used.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; MAX_SLICES]) -> usize {
        let tail: &[u8] = &self.tail;
        let all = self.parts.iter().map(|part| &part.bytes[..]).chain([tail]);
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(all.filter(|part| !part.is_empty())) {
            *slice = IoSlice::new(part);
            count += 1;
        }
        count
    }

    /// Returns a copy of the unsent output.
    #[cfg(test)]
    pub(crate) fn to_bytes(&self) -> Bytes {
        let parts = self.parts.iter().map(|part| &part.bytes[..]);
        Vec::from_iter(parts.chain([&self.tail[..]]))
            .concat()
            .into()
    }

    /// Removes `bytes` sent bytes from the front.
    pub(crate) fn sent(&mut self, mut bytes: usize) {
        self.len -= bytes;
        while let Some(part) = self.parts.front_mut() {
            if part.bytes.len() > bytes {
                part.bytes.advance(bytes);
                self.retained += bytes;
                return;
            }
            bytes -= part.bytes.len();
            self.shared_bytes -= part.shared_bytes;
            self.parts.pop_front();
            self.retained = 0;
        }
        self.tail.advance(bytes);
        if self.tail.is_empty() {
            if self.tail.capacity() > KEPT_BYTES {
                self.tail = BytesMut::new();
            } else {
                self.tail.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_has_little_spare_capacity() {
        let (mut output, reply) = (Output::default(), Reply::bulk("x".repeat(15_000)));
        while output.parts.len() < 3 {
            output.push(&reply, Protocol::Resp2);
        }
        for part in output.parts.into_iter().skip(1) {
            let buffer = part.bytes.try_into_mut().unwrap();
            assert!(buffer.capacity() <= buffer.len() / 8 * 9);
        }
    }

    #[test]
    fn unflushed_ok_replies_are_replaced_by_error() {
        let large = Bytes::from(vec![b'x'; MIN_ZERO_COPY_BYTES + 7]);
        let error = Reply::error("UNKNOWN");
        let (mut output, mut expected) = (Output::default(), Output::default());
        for at in 0..3 {
            output.push_unflushed(Protocol::Resp3);
            expected.push(&error, Protocol::Resp3);
            for reply in [Reply::OK, Reply::Bulk(large.clone())] {
                if at < 2 {
                    output.push(&reply, Protocol::Resp3);
                    expected.push(&reply, Protocol::Resp3);
                }
            }
        }
        let all = Output::to_bytes;
        assert_eq!(output.fail_unflushed(&error), 3);
        assert_eq!(output.len(), expected.len());
        assert!(all(&output) == all(&expected));
        output.push_unflushed(Protocol::Resp2);
        output.mark_flushed();
        assert_eq!(output.fail_unflushed(&error), 0);
        assert!(all(&output).ends_with(b"+OK\r\n"));
    }

    #[test]
    fn large_reply_counts_in_full_until_it_is_freed() {
        let large = Bytes::from(vec![b'x'; 2 * MAX_REUSED_BYTES]);
        for reply in [Reply::Written(large.clone()), Reply::bulks([large])] {
            let mut output = Output::default();
            output.push(&reply, Protocol::Resp2);
            let bytes = output.len();
            output.sent(bytes - 1);
            assert_eq!(output.memory_bytes(), bytes);
            output.sent(1);
            assert_eq!(output.memory_bytes(), 0);
            assert!(!output.tail.try_reclaim(MAX_REUSED_BYTES));
        }
    }

    #[test]
    fn partial_writes_preserve_output() {
        let large = Bytes::from(vec![b'x'; MIN_ZERO_COPY_BYTES + 7]);
        let replies = [
            Reply::OK,
            Reply::Bulk(large.clone()),
            Reply::Bulk(large),
            Reply::bulk("small"),
            Reply::Null,
        ];
        for step in [1, 7, 4096, usize::MAX] {
            let (mut output, mut expected) = (Output::default(), BytesMut::new());
            for reply in &replies {
                output.push(reply, Protocol::Resp2);
                reply.write(Protocol::Resp2, &mut expected);
            }
            assert_eq!(output.len(), expected.len());
            let mut got = Vec::new();
            while !output.is_empty() {
                let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                let count = output.slices(&mut slices);
                let front = slices[..count].iter().flat_map(|slice| slice.iter());
                let before = got.len();
                got.extend(front.take(step).copied());
                let sent = got.len() - before;
                output.sent(sent);
            }
            assert!(got == expected, "in steps of {step}");
        }
    }
}
