//! Encodes messages into frames, and decodes them.
//!
//! A frame consists of a fixed prefix, a header and a body. All integers are little-endian:
//!
//! ```text
//! 0   magic          4 bytes, "rkv" and 0x01
//! 4   layout         u8, 1: the version of this prefix, not of the messages
//! 5   kind           u8, see Kind
//! 6   flags          u16, 0
//! 8   header length  u32, at most MAX_HEADER
//! 12  body length    u32, at most MAX_BODY, or MAX_NODE_BODY between nodes
//! 16  header crc32c  u32
//! 20  prefix crc32c  u32, of bytes 0 to 19; verified before the lengths are used
//! 24  header         MessagePack with named fields, so that versions can add fields;
//!                    the most frequent messages use the fixed layout in `compact`
//! ..  body           raw bytes, never passed through serde
//! ```
//!
//! The body has no checksum at this layer: stored values carry their own from the coordinator
//! onwards, and TCP's checksum covers accidental corruption.
//!
//! Untrusted input never causes a panic, and a declared length alone never causes a large
//! allocation: the sender must first deliver 1 MiB of the frame ([`Decoder::room`]). An
//! invalid frame closes its connection.

pub(crate) mod compact;

use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};
use serde::de::DeserializeOwned;

use crate::message::{Envelope, Message};

#[doc(hidden)]
pub use crate::compat::codec_names::*;

/// Maximum header size between nodes, in bytes. A header must be able to hold a ring: 16,384
/// partitions with three owners each take 12.6 MB if all node names have the maximum length.
pub const MAX_HEADER: usize = 16 * 1024 * 1024;
/// Maximum header size from a client, in bytes. Clients only send requests and fetch the ring.
pub const MAX_CLIENT_HEADER: usize = 1024 * 1024;
/// Maximum body size in bytes from a client, and on connections of protocol versions 1 to 3.
pub const MAX_BODY: usize = 64 * 1024 * 1024;
/// Maximum body size between nodes, in bytes. It leaves room for the framing of a 1 GiB request.
pub const MAX_NODE_BODY: usize = (1 << 30) + MAX_BODY;
/// The first protocol version that accepts [`MAX_NODE_BODY`].
const MIN_LARGE_BODY_VERSION: u16 = 4;
/// Minimum size of a body that is passed to the socket without copying. Copying a shorter one next
/// to its header is cheaper.
pub const MIN_ZERO_COPY_BYTES: usize = 4096;
/// Size of the frame prefix in bytes.
pub const PREFIX: usize = 24;
/// Minimum number of bytes by which the receive buffer grows.
const READ_RESERVE_BYTES: usize = 64 * 1024;
/// The declared length of a frame is reserved in full once this many of its bytes have arrived.
const TRUSTED_AFTER_BYTES: usize = 1 << 20;
/// Minimum free buffer space that makes a read worth its system call.
const MIN_READ_BYTES: usize = 4 * 1024;
/// Maximum capacity that the scratch buffer retains between batches.
const MAX_RETAINED_SCRATCH_BYTES: usize = 1024 * 1024;

const MAGIC: [u8; 4] = *b"rkv\x01";
const LAYOUT: u8 = 1;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A handshake message.
    Handshake,
    /// A message with a MessagePack header.
    Message,
    /// A heartbeat.
    Beat,
    /// A message with a header in the compact layout.
    Plain,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Kind::Handshake => 0,
            Kind::Message => 1,
            Kind::Beat => 2,
            Kind::Plain => 3,
        }
    }

    fn of(code: u8) -> Result<Kind, FrameError> {
        match code {
            0 => Ok(Kind::Handshake),
            1 => Ok(Kind::Message),
            2 => Ok(Kind::Beat),
            3 => Ok(Kind::Plain),
            other => Err(FrameError::Kind(other)),
        }
    }
}

/// An error in encoding or decoding a frame. A decoding error closes the connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The other end does not speak the rkv peer protocol.
    #[error("not the peer protocol of rkv")]
    Magic,
    /// The prefix has an unknown layout version.
    #[error("unknown frame layout {0}: only {LAYOUT} is supported")]
    Layout(u8),
    /// The frame type is unknown.
    #[error("frame of unknown kind {0}")]
    Kind(u8),
    /// Unknown flags are set.
    #[error("frame with unknown flags {0:#06x}")]
    Flags(u16),
    /// The frame type is not allowed in this phase of the connection.
    #[error("unexpected {0:?} frame")]
    OutOfPlace(Kind),
    /// The header exceeds the size limit.
    #[error("header of {length} bytes exceeds the limit of {bound}")]
    HeaderTooLong {
        /// The declared or encoded length in bytes.
        length: usize,
        /// The limit in bytes.
        bound: usize,
    },
    /// The body exceeds the size limit.
    #[error("body of {length} bytes exceeds the limit of {bound}")]
    BodyTooLong {
        /// The declared or encoded length in bytes.
        length: usize,
        /// The limit in bytes.
        bound: usize,
    },
    /// The checksum of the named part does not match.
    #[error("corrupt frame: {0} checksum mismatch")]
    Damaged(&'static str),
    /// The frame has a body, but its message type has none.
    #[error("unexpected body for this message type")]
    StrayBody,
    /// The header has trailing bytes after its value.
    #[error("trailing bytes after the header")]
    StrayHeader,
    /// A client sent a message that only nodes may send.
    #[error("clients may only send requests and fetch the ring")]
    NotAClients,
    /// The header of a compact message is invalid.
    #[error("invalid compact message header")]
    Plain,
    /// The header does not decode as the expected type, even allowing for fields of newer versions.
    #[error("failed to decode the header: {0}")]
    Header(#[from] rmp_serde::decode::Error),
    /// The header cannot be encoded, which indicates a local bug.
    #[error("failed to encode the header: {0}")]
    Unwritable(#[from] rmp_serde::encode::Error),
}

/// The frame size limits of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum header size in bytes.
    pub header: usize,
    /// Maximum body size in bytes.
    pub body: usize,
}

impl Limits {
    /// Limits for frames from a node.
    pub const NODE: Limits = Limits {
        header: MAX_HEADER,
        body: MAX_NODE_BODY,
    };
    /// Limits for frames from a client.
    pub const CLIENT: Limits = Limits {
        header: MAX_CLIENT_HEADER,
        body: MAX_BODY,
    };
    /// Limits for frames from an unauthenticated peer.
    pub const HANDSHAKE: Limits = Limits {
        header: 4096,
        body: 0,
    };
}

/// A complete frame, held as a slice of the receive buffer.
#[derive(Debug)]
pub struct Frame {
    kind: Kind,
    bytes: Bytes,
    header: usize,
}

impl Frame {
    /// Returns the frame type.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the encoded header.
    pub fn header(&self) -> &[u8] {
        &self.bytes[..self.header]
    }

    /// Decodes the message. Fails if the frame is not a valid message.
    ///
    /// The body and the key share the receive buffer and keep it alive. Copy small ones before
    /// retaining them for long.
    #[inline]
    pub fn into_message(mut self) -> Result<Envelope, FrameError> {
        let header = self.bytes.split_to(self.header);
        let mut read = match self.kind {
            Kind::Message => read_envelope(&header),
            Kind::Plain => compact::read(&header).ok_or(FrameError::Plain),
            Kind::Handshake | Kind::Beat => Err(FrameError::OutOfPlace(self.kind)),
        };
        if let Ok(Envelope { message, .. }) = &mut read
            && !self.bytes.is_empty()
        {
            if message.body().is_none() {
                return Err(FrameError::StrayBody);
            }
            message.set_body(self.bytes);
        }
        read
    }
}

/// Neither generic nor inlined, so that only this crate compiles the decoders of the messages.
#[inline(never)]
fn read_envelope(header: &[u8]) -> Result<Envelope, FrameError> {
    read_header(header)
}

/// Decodes one MessagePack value. Fails if it is malformed or does not fill `bytes`.
pub fn read_header<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, FrameError> {
    let value = rkv_ring::msgpack::take(&mut bytes)?;
    match bytes.is_empty() {
        true => Ok(value),
        false => Err(FrameError::StrayHeader),
    }
}

/// The fixed prefix of a frame.
#[derive(Debug, Clone, Copy)]
struct Prefix {
    kind: Kind,
    header: usize,
    body: usize,
    header_crc: u32,
}

impl Prefix {
    fn read(bytes: &[u8; PREFIX], limits: Limits) -> Result<Prefix, FrameError> {
        let u32_at = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        if bytes[..4] != MAGIC {
            return Err(FrameError::Magic);
        }
        if bytes[4] != LAYOUT {
            return Err(FrameError::Layout(bytes[4]));
        }
        if crc32c::crc32c(&bytes[..20]) != u32_at(20) {
            return Err(FrameError::Damaged("prefix"));
        }
        let flags = u16::from_le_bytes([bytes[6], bytes[7]]);
        if flags != 0 {
            return Err(FrameError::Flags(flags));
        }
        let prefix = Prefix {
            kind: Kind::of(bytes[5])?,
            header: u32_at(8) as usize,
            body: u32_at(12) as usize,
            header_crc: u32_at(16),
        };
        check_lengths(prefix.header, prefix.body, limits)?;
        Ok(prefix)
    }

    fn write(&self) -> [u8; PREFIX] {
        // Both lengths were checked against limits far below 4 GiB.
        let length = |bytes: usize| u32::try_from(bytes).expect("frame lengths are bounded");
        let mut bytes = [0; PREFIX];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = LAYOUT;
        bytes[5] = self.kind.code();
        bytes[8..12].copy_from_slice(&length(self.header).to_le_bytes());
        bytes[12..16].copy_from_slice(&length(self.body).to_le_bytes());
        bytes[16..20].copy_from_slice(&self.header_crc.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..20]);
        bytes[20..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn rest(&self) -> usize {
        self.header + self.body
    }
}

fn check_lengths(header: usize, body: usize, limits: Limits) -> Result<(), FrameError> {
    if header > limits.header {
        return Err(FrameError::HeaderTooLong {
            length: header,
            bound: limits.header,
        });
    }
    if body > limits.body {
        return Err(FrameError::BodyTooLong {
            length: body,
            bound: limits.body,
        });
    }
    Ok(())
}

/// Extracts complete frames from a receive buffer.
#[derive(Debug)]
pub struct Decoder {
    limits: Limits,
    pending: Option<Prefix>,
}

impl Decoder {
    /// Creates a decoder for the start of a stream.
    pub fn new(limits: Limits) -> Decoder {
        Decoder {
            limits,
            pending: None,
        }
    }

    /// Sets the limits for subsequent frames. Called after the handshake.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Removes and returns the next frame in `buffer`, or `None` if it is incomplete. After an
    /// error the stream is unusable.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let prefix = match self.pending {
            Some(prefix) => prefix,
            None => {
                let Some(bytes) = buffer.first_chunk::<PREFIX>() else {
                    // Reject a foreign protocol at its first bytes rather than by a timeout.
                    return match MAGIC.starts_with(&buffer[..buffer.len().min(4)]) {
                        true => Ok(None),
                        false => Err(FrameError::Magic),
                    };
                };
                let prefix = Prefix::read(bytes, self.limits)?;
                buffer.advance(PREFIX);
                self.pending = Some(prefix);
                prefix
            }
        };
        if buffer.len() < prefix.rest() {
            return Ok(None);
        }
        self.pending = None;
        let bytes = buffer.split_to(prefix.rest()).freeze();
        if bytes.len() > TRUSTED_AFTER_BYTES {
            // The connection would otherwise keep the large allocation for reuse.
            *buffer = BytesMut::from(&buffer[..]);
        }
        if crc32c::crc32c(&bytes[..prefix.header]) != prefix.header_crc {
            return Err(FrameError::Damaged("header"));
        }
        Ok(Some(Frame {
            kind: prefix.kind,
            bytes,
            header: prefix.header,
        }))
    }

    /// Reserves capacity in `buffer` for the next read.
    ///
    /// For a partial frame, this reserves the missing bytes, but no more than have already been
    /// received (or 64 KiB). Once 1 MiB has arrived, the rest of the frame is reserved at once, so
    /// that a large body is not copied as it grows.
    pub fn room(&self, buffer: &mut BytesMut) {
        let missing = self
            .pending
            .map_or(0, |prefix| prefix.rest().saturating_sub(buffer.len()));
        let growth = missing.min(buffer.len().max(READ_RESERVE_BYTES));
        let spare = buffer.capacity() - buffer.len();
        if spare >= growth.max(MIN_READ_BYTES) {
            return;
        }
        if buffer.len() < TRUSTED_AFTER_BYTES || missing == 0 {
            return buffer.reserve(growth.max(READ_RESERVE_BYTES));
        }
        // `reserve` may double the capacity, and the message would retain all of it.
        let mut grown = BytesMut::with_capacity(buffer.len() + missing + MIN_READ_BYTES);
        grown.extend_from_slice(buffer);
        *buffer = grown;
    }
}

/// Outgoing frames that are written together.
///
/// Prefixes, headers and small bodies are stored contiguously in a scratch buffer; large bodies are
/// held by reference. The buffer is reused across batches, so adding a message does not allocate.
#[derive(Debug, Default)]
pub struct Batch {
    /// The negotiated protocol version, or 0 for frames that every version can read.
    version: u16,
    scratch: Vec<u8>,
    /// Large bodies, each with the offset in `scratch` at which it belongs.
    spliced: Vec<(usize, Bytes)>,
    /// The end offset of each message within the batch.
    ends: Vec<usize>,
    length: usize,
    written: usize,
}

impl Batch {
    /// Creates an empty batch whose frames every protocol version can read.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Creates an empty batch for a connection with the given protocol version.
    pub fn of_version(version: u16) -> Batch {
        Batch {
            version,
            ..Batch::default()
        }
    }

    /// Appends a message. Fails, leaving the batch unchanged, if the message is too large or cannot
    /// be encoded.
    pub fn push(&mut self, envelope: &Envelope) -> Result<(), FrameError> {
        if self.version < compact::MIN_PACKED_VERSION
            && let Some(singles) = envelope.message.singles()
        {
            let (clock, count) = (envelope.clock, self.ends.len());
            for message in singles {
                self.push(&Envelope { clock, message })
                    .expect("packed items are within the size limits");
            }
            // The message may have had an effect as soon as its first frame is written.
            self.ends.truncate(count + 1);
            return Ok(());
        }
        let body = envelope.message.body();
        let length = body.map_or(0, Bytes::len);
        let before = self.scratch.len();
        self.scratch.resize(before + PREFIX, 0);
        let written = match compact::write(envelope, self.version, &mut self.scratch) {
            true => Ok(Kind::Plain),
            false => rmp_serde::encode::write_named(&mut self.scratch, envelope)
                .map(|()| Kind::Message)
                .map_err(FrameError::from),
        };
        let header = self.scratch.len() - before - PREFIX;
        // Only Raft messages may be large, and clients receive none.
        let is_raft = matches!(envelope.message, Message::Raft { .. });
        let mut limits = Limits::NODE;
        if !is_raft || self.version < MIN_LARGE_BODY_VERSION {
            limits.body = MAX_BODY;
        }
        let checked = written.and_then(|kind| {
            check_lengths(header, length, limits)?;
            Ok(kind)
        });
        let kind = match checked {
            Ok(kind) => kind,
            Err(error) => {
                self.scratch.truncate(before);
                return Err(error);
            }
        };
        self.write_prefix(before, kind, header, length);
        match body {
            Some(body) if length >= MIN_ZERO_COPY_BYTES => {
                self.spliced.push((self.scratch.len(), body.clone()));
            }
            Some(body) => self.scratch.extend_from_slice(body),
            None => {}
        }
        self.length += PREFIX + header + length;
        self.ends.push(self.length);
        Ok(())
    }

    /// Appends a frame without a body: a handshake message or a heartbeat.
    pub fn push_bare(&mut self, kind: Kind, header: &[u8]) {
        let before = self.scratch.len();
        self.scratch.resize(before + PREFIX, 0);
        self.scratch.extend_from_slice(header);
        self.write_prefix(before, kind, header.len(), 0);
        self.length += PREFIX + header.len();
    }

    fn write_prefix(&mut self, at: usize, kind: Kind, header: usize, body: usize) {
        let prefix = Prefix {
            kind,
            header,
            body,
            header_crc: crc32c::crc32c(&self.scratch[at + PREFIX..]),
        };
        self.scratch[at..at + PREFIX].copy_from_slice(&prefix.write());
    }

    /// Returns the size of the batch in bytes, including those already written.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Returns whether the batch has no frames.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns whether the whole batch has been written.
    pub fn is_done(&self) -> bool {
        self.written == self.length
    }

    /// Fills `slices` with as much of the unwritten data as fits. Returns the number of slices
    /// used.
    pub fn fill<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut skip = self.written;
        let mut filled = 0;
        let mut put = |piece: &'a [u8]| {
            if skip >= piece.len() {
                skip -= piece.len();
            } else if let Some(slice) = slices.get_mut(filled) {
                *slice = IoSlice::new(&piece[skip..]);
                skip = 0;
                filled += 1;
            }
        };
        let mut from = 0;
        for (at, body) in &self.spliced {
            put(&self.scratch[from..*at]);
            put(body);
            from = *at;
        }
        put(&self.scratch[from..]);
        filled
    }

    /// Records that `bytes` more bytes were written. Panics if that exceeds the batch.
    pub fn advance(&mut self, bytes: usize) {
        self.written += bytes;
        assert!(
            self.written <= self.length,
            "advanced past the end of the batch"
        );
    }

    /// Returns the number of leading messages that have been written completely. The receiver
    /// cannot have decoded any of the others.
    pub fn messages_written(&self) -> usize {
        self.ends.partition_point(|&end| end <= self.written)
    }

    /// Appends the whole batch to `buffer`.
    pub fn copy_to(&self, buffer: &mut BytesMut) {
        let mut from = 0;
        for (at, body) in &self.spliced {
            buffer.extend_from_slice(&self.scratch[from..*at]);
            buffer.extend_from_slice(body);
            from = *at;
        }
        buffer.extend_from_slice(&self.scratch[from..]);
    }

    /// Resets the batch for reuse and releases the bodies.
    pub fn clear(&mut self) {
        self.scratch.clear();
        self.scratch.shrink_to(MAX_RETAINED_SCRATCH_BYTES);
        self.spliced.clear();
        self.ends.clear();
        self.length = 0;
        self.written = 0;
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;
    use crate::message::{Answer, Message, RequestId};

    fn answer(id: u64, body: Bytes) -> Envelope {
        Envelope {
            clock: id << 20,
            message: Message::Answer {
                id: RequestId(id),
                answer: Answer::Found,
                body,
            },
        }
    }

    fn bodiless(id: u64) -> Envelope {
        Envelope {
            clock: id,
            message: Message::AskHints { id: RequestId(id) },
        }
    }

    fn encoded(envelopes: &[Envelope]) -> BytesMut {
        let mut batch = Batch::new();
        for envelope in envelopes {
            batch.push(envelope).unwrap();
        }
        let mut bytes = BytesMut::new();
        batch.copy_to(&mut bytes);
        assert_eq!(bytes.len(), batch.len());
        bytes
    }

    fn decode_all(buffer: &mut BytesMut) -> Result<Vec<Envelope>, FrameError> {
        let mut decoder = Decoder::new(Limits::NODE);
        let mut all = Vec::new();
        while let Some(frame) = decoder.next(buffer)? {
            if matches!(frame.kind(), Kind::Message | Kind::Plain) {
                all.push(frame.into_message()?);
            }
        }
        Ok(all)
    }

    fn sample() -> Vec<Envelope> {
        let lengths = [
            0,
            1,
            100,
            MIN_ZERO_COPY_BYTES - 1,
            MIN_ZERO_COPY_BYTES,
            100_000,
        ];
        let mut all: Vec<Envelope> = (1..)
            .zip(lengths)
            .map(|(id, length)| answer(id, Bytes::from(vec![id as u8; length])))
            .collect();
        all.push(bodiless(99));
        all
    }

    /// Returns a prefix with arbitrary fields and a valid checksum.
    fn forged(kind: u8, header: u32, body: u32) -> BytesMut {
        let mut bytes = [0; PREFIX];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = LAYOUT;
        bytes[5] = kind;
        bytes[8..12].copy_from_slice(&header.to_le_bytes());
        bytes[12..16].copy_from_slice(&body.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..20]);
        bytes[20..].copy_from_slice(&crc.to_le_bytes());
        BytesMut::from(&bytes[..])
    }

    #[test]
    fn messages_round_trip() {
        let sent = sample();
        assert_eq!(decode_all(&mut encoded(&sent)).unwrap(), sent);
    }

    #[test]
    fn decoding_is_independent_of_read_boundaries() {
        let sent = sample();
        let stream = encoded(&sent);
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for _ in 0..50 {
            let mut decoder = Decoder::new(Limits::NODE);
            let mut buffer = BytesMut::new();
            let mut received = Vec::new();
            let mut rest = &stream[..];
            while !rest.is_empty() {
                let max_len = if rng.next_u32() % 2 == 0 { 40 } else { 30_000 };
                let cut = (1 + rng.next_u32() as usize % max_len).min(rest.len());
                decoder.room(&mut buffer);
                buffer.extend_from_slice(&rest[..cut]);
                rest = &rest[cut..];
                while let Some(frame) = decoder.next(&mut buffer).unwrap() {
                    received.push(frame.into_message().unwrap());
                }
            }
            assert_eq!(received, sent);
        }
    }

    /// Also verifies that `messages_written` counts exactly the messages that can be decoded.
    #[test]
    fn partial_writes_lose_and_repeat_nothing() {
        let sent = sample();
        let grown = encoded(&sent);
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        for pieces in [1, 2, 64] {
            let mut batch = Batch::new();
            for envelope in &sent {
                batch.push(envelope).unwrap();
            }
            let mut written = BytesMut::new();
            while !batch.is_done() {
                let mut slices = vec![IoSlice::new(&[]); pieces];
                let filled = batch.fill(&mut slices);
                let offered: Vec<u8> = slices[..filled].iter().flat_map(|s| s.to_vec()).collect();
                let take = 1 + rng.next_u32() as usize % offered.len();
                written.extend_from_slice(&offered[..take]);
                batch.advance(take);
                let decoded = decode_all(&mut written.clone()).unwrap();
                assert_eq!(decoded, sent[..batch.messages_written()]);
            }
            assert_eq!(written, grown);
            assert_eq!(batch.messages_written(), sent.len());
        }
    }

    #[test]
    fn large_bodies_are_not_copied() {
        let body = Bytes::from(vec![7; MIN_ZERO_COPY_BYTES]);
        let mut batch = Batch::new();
        batch.push(&answer(1, body.clone())).unwrap();
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(batch.fill(&mut slices), 2);
        assert_eq!(slices[1].as_ptr(), body.as_ptr());

        let mut buffer = encoded(&[answer(1, body)]);
        let range = buffer.as_ptr_range();
        let received = decode_all(&mut buffer).unwrap();
        assert!(range.contains(&received[0].message.body().unwrap().as_ptr()));
    }

    #[test]
    fn corrupt_and_random_bytes_never_panic() {
        let mut rng = ChaCha8Rng::seed_from_u64(3);
        let good = encoded(&sample()[..3]);
        for _ in 0..20_000 {
            let mut bytes = good.clone();
            for _ in 0..1 + rng.next_u32() % 4 {
                let at = rng.next_u32() as usize % bytes.len();
                bytes[at] = rng.next_u32() as u8;
            }
            let _ = decode_all(&mut bytes);

            // Random header bytes after a valid prefix.
            let mut header = vec![0; rng.next_u32() as usize % 64];
            rng.fill_bytes(&mut header);
            let mut batch = Batch::new();
            batch.push_bare(Kind::Message, &header);
            let mut bytes = BytesMut::new();
            batch.copy_to(&mut bytes);
            let _ = decode_all(&mut bytes);
        }
        let mut noise = vec![0; 4096];
        rng.fill_bytes(&mut noise);
        assert!(matches!(
            decode_all(&mut BytesMut::from(&noise[..])),
            Err(FrameError::Magic)
        ));
    }

    #[test]
    fn corruption_of_prefix_or_header_is_detected() {
        let sent = [answer(5, Bytes::from_static(b"body"))];
        let good = encoded(&sent);
        for at in 0..good.len() - 4 {
            let mut bytes = good.clone();
            bytes[at] ^= 0x10;
            assert!(decode_all(&mut bytes).is_err(), "byte {at}");
        }
    }

    #[test]
    fn declared_lengths_are_limited_and_not_preallocated() {
        let next = |mut bytes: BytesMut, limits| Decoder::new(limits).next(&mut bytes);
        assert!(matches!(
            next(forged(1, MAX_HEADER as u32 + 1, 0), Limits::NODE),
            Err(FrameError::HeaderTooLong { .. })
        ));
        assert!(matches!(
            next(forged(1, 0, u32::MAX), Limits::NODE),
            Err(FrameError::BodyTooLong { .. })
        ));
        assert!(matches!(
            next(forged(0, 10, 1), Limits::HANDSHAKE),
            Err(FrameError::BodyTooLong { .. })
        ));
        assert!(matches!(
            next(forged(7, 0, 0), Limits::NODE),
            Err(FrameError::Kind(7))
        ));
        assert!(matches!(
            next(BytesMut::from("GET /"), Limits::NODE),
            Err(FrameError::Magic)
        ));

        let mut decoder = Decoder::new(Limits::NODE);
        let mut buffer = forged(1, 100, MAX_BODY as u32);
        assert!(decoder.next(&mut buffer).unwrap().is_none());
        decoder.room(&mut buffer);
        assert!(buffer.capacity() <= 2 * READ_RESERVE_BYTES);
    }

    #[test]
    fn raft_body_above_the_client_limit_needs_version_4() {
        let message = Message::Raft {
            message: Box::new(crate::groups::GroupMessage::Letters(Vec::new())),
            body: Bytes::from(vec![0; MAX_BODY + 1]),
        };
        let envelope = Envelope { clock: 1, message };
        let rejected = Batch::of_version(MIN_LARGE_BODY_VERSION - 1).push(&envelope);
        assert!(matches!(rejected, Err(FrameError::BodyTooLong { .. })));
        let mut batch = Batch::of_version(MIN_LARGE_BODY_VERSION);
        batch.push(&envelope).unwrap();

        let (mut decoder, mut buffer) = (Decoder::new(Limits::NODE), BytesMut::new());
        let frame = loop {
            decoder.room(&mut buffer);
            assert!(buffer.capacity() < MAX_BODY + READ_RESERVE_BYTES);
            let mut slices = [IoSlice::new(&[])];
            batch.fill(&mut slices);
            let read = slices[0].len().min(buffer.capacity() - buffer.len());
            buffer.extend_from_slice(&slices[0][..read]);
            batch.advance(read);
            if let Some(frame) = decoder.next(&mut buffer).unwrap() {
                break frame;
            }
        };
        assert!(frame.into_message().unwrap() == envelope);
        assert!(!buffer.try_reclaim(READ_RESERVE_BYTES));
    }

    #[test]
    fn stray_body_and_trailing_header_bytes_are_rejected() {
        let header = rmp_serde::to_vec_named(&bodiless(1)).unwrap();
        let frame = |header: &[u8], body: &[u8]| Frame {
            kind: Kind::Message,
            header: header.len(),
            bytes: Bytes::from([header, body].concat()),
        };
        assert!(frame(&header, b"").into_message().is_ok());
        assert!(matches!(
            frame(&header, b"stray").into_message(),
            Err(FrameError::StrayBody)
        ));
        for stray in [&[0x00][..], &[0xc1], &[0xd9], &[0xff, 0xff]] {
            let header = [&header[..], stray].concat();
            assert!(matches!(
                frame(&header, b"").into_message(),
                Err(FrameError::StrayHeader)
            ));
        }
    }

    #[test]
    fn oversized_message_leaves_the_batch_intact() {
        let mut batch = Batch::new();
        batch.push(&bodiless(1)).unwrap();
        let before = batch.len();
        let error = batch.push(&answer(2, Bytes::from(vec![0; MAX_BODY + 1])));
        assert!(matches!(error, Err(FrameError::BodyTooLong { .. })));
        assert_eq!(batch.len(), before);
        batch.push(&bodiless(3)).unwrap();
        let mut bytes = BytesMut::new();
        batch.copy_to(&mut bytes);
        assert_eq!(decode_all(&mut bytes).unwrap(), [bodiless(1), bodiless(3)]);
    }
}
