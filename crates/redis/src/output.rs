//! Collects the replies on their way to a client.
//!
//! Small replies are written one behind the other and leave together; a large value is not copied but sent from where it
//! lies.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply};

/// From this size on a value is sent from where it lies: below, a copy is cheaper than a slice of its own.
const UNCOPIED_BYTES: usize = 16 << 10;
/// An empty buffer above this size is given back.
const KEPT_BYTES: usize = 64 << 10;
/// More places than this are given back.
const KEPT_PLACES: usize = 64;
/// How many slices one system call takes.
pub(crate) const SLICES: usize = 32;

/// What one connection has still to send.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// In front of `tail`.
    parts: VecDeque<Bytes>,
    tail: BytesMut,
    len: usize,
    /// Where an OK stands whose write has yet to land, counted from the front: nothing leaves until it has.
    landing: Vec<usize>,
}

impl Output {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes to send.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Appends a reply.
    pub(crate) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        let before = self.tail.len();
        match reply {
            Reply::Bulk(body) if body.len() >= UNCOPIED_BYTES => {
                write_length(b'$', body.len(), &mut self.tail);
                self.len += self.tail.len() - before + body.len() + 2;
                self.parts.push_back(self.tail.split().freeze());
                self.parts.push_back(body.clone());
                self.tail.extend_from_slice(b"\r\n");
            }
            Reply::Written(bytes) if bytes.len() >= UNCOPIED_BYTES => {
                self.len += bytes.len();
                self.parts.push_back(self.tail.split().freeze());
                self.parts.push_back(bytes.clone());
            }
            reply => {
                reply.write(protocol, &mut self.tail);
                self.len += self.tail.len() - before;
            }
        }
    }

    /// Appends an OK that holds once its write has landed.
    pub(crate) fn push_landing(&mut self, protocol: Protocol) {
        self.landing.push(self.len);
        self.push(&Reply::OK, protocol);
    }

    /// All that was written has landed.
    pub(crate) fn landed(&mut self) {
        match self.landing.capacity() > KEPT_PLACES {
            true => self.landing = Vec::new(),
            false => self.landing.clear(),
        }
    }

    /// Puts this error in the place of each OK whose write has not landed; returns how many there were.
    pub(crate) fn has_not_landed(&mut self, error: &Reply) -> usize {
        let mut held = BytesMut::with_capacity(self.len);
        self.parts.drain(..).for_each(|part| held.put(part));
        held.put(self.tail.split());
        let (mut ok, mut text) = (BytesMut::new(), BytesMut::new());
        Reply::OK.write(Protocol::Resp2, &mut ok);
        error.write(Protocol::Resp2, &mut text);
        let mut from = 0;
        for at in &self.landing {
            self.tail.put_slice(&held[from..*at]);
            self.tail.put_slice(&text);
            from = at + ok.len();
        }
        self.tail.put_slice(&held[from..]);
        self.len = self.tail.len();
        let count = self.landing.len();
        self.landed();
        count
    }

    /// The front of what is to be sent; returns how many slices there are.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES]) -> usize {
        let tail: &[u8] = &self.tail;
        let all = self.parts.iter().map(|part| &part[..]).chain([tail]);
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(all.filter(|part| !part.is_empty())) {
            *slice = IoSlice::new(part);
            count += 1;
        }
        count
    }

    /// So many bytes were sent.
    pub(crate) fn sent(&mut self, mut bytes: usize) {
        self.len -= bytes;
        while let Some(part) = self.parts.front_mut() {
            if part.len() > bytes {
                part.advance(bytes);
                return;
            }
            bytes -= part.len();
            self.parts.pop_front();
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

    /// Lost without it: a client reads OK for a write that the disk never took, or replies of other requests are torn.
    #[test]
    fn an_error_takes_the_place_of_what_has_not_landed() {
        let large = Bytes::from(vec![b'x'; UNCOPIED_BYTES + 7]);
        let error = Reply::error("UNKNOWN");
        let (mut output, mut expected) = (Output::default(), Output::default());
        for at in 0..3 {
            output.push_landing(Protocol::Resp3);
            expected.push(&error, Protocol::Resp3);
            for reply in [Reply::OK, Reply::Bulk(large.clone())] {
                if at < 2 {
                    output.push(&reply, Protocol::Resp3);
                    expected.push(&reply, Protocol::Resp3);
                }
            }
        }
        let all = |output: &Output| {
            let parts = output.parts.iter().map(|part| &part[..]);
            parts.chain([&output.tail[..]]).collect::<Vec<_>>().concat()
        };
        assert_eq!(output.has_not_landed(&error), 3);
        assert_eq!(output.len(), expected.len());
        assert!(all(&output) == all(&expected));
        output.push_landing(Protocol::Resp2);
        output.landed();
        assert_eq!(output.has_not_landed(&error), 0);
        assert!(all(&output).ends_with(b"+OK\r\n"));
    }

    #[test]
    fn what_leaves_in_pieces_is_what_was_written() {
        // Lost without it: a value larger than the socket's buffer would arrive damaged.
        let large = Bytes::from(vec![b'x'; UNCOPIED_BYTES + 7]);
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
                let mut slices = [IoSlice::new(&[]); SLICES];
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
