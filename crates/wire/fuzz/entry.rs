//! The entry points of the fuzz targets.
//!
//! They are shared by the targets in `fuzz_targets` and by the test that replays their corpora
//! (`tests/integration/corpus.rs`). Each asserts invariants that must hold for any input, so a
//! panic is a finding. Checksums are corrected first, because a fuzzer cannot guess them but an
//! attacker can compute them.

use bytes::{Buf, Bytes, BytesMut};
use rkv_messages::codec::{Batch, Decoder, Limits, PREFIX};
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_ring::Incarnation;
use rkv_ring::cluster::Body;
use rkv_ring::slot::SLOTS;
use rkv_wire::encryption::Exchange;
use rkv_wire::handshake::{Handshake, Identity, Purpose, Remote, Role, Secrets, Step};
use rkv_wire::{Envelope, Message};

/// Flag in the header length of a fuzz input: the header uses the compact layout.
pub(crate) const IS_COMPACT: u16 = 1 << 15;

/// Decodes a byte stream. The first input byte selects the limits and whether checksums are
/// corrected; the second is the read size.
pub(crate) fn frames(data: &[u8]) {
    let [options, piece, stream @ ..] = data else {
        return;
    };
    let limits = match options % 3 {
        0 => Limits::HANDSHAKE,
        1 => Limits::CLIENT,
        _ => Limits::NODE,
    };
    let mut stream = stream.to_vec();
    if options & 0x80 != 0 {
        fix_checksums(&mut stream);
    }
    let whole = decoded(&stream, stream.len(), limits);
    assert_eq!(
        whole,
        decoded(&stream, usize::from(*piece), limits),
        "the result depends on read boundaries"
    );
}

/// Corrects the magic, layout, flags and both checksums of each consecutive frame.
fn fix_checksums(stream: &mut [u8]) {
    let mut rest = stream;
    while rest.len() >= PREFIX {
        rest[..5].copy_from_slice(b"rkv\x01\x01");
        rest[6..8].fill(0);
        let length = |at: usize| usize::from(rest[at]) | usize::from(rest[at + 1]) << 8;
        let (header, body) = (length(8), length(12));
        if let Some(bytes) = rest.get(PREFIX..PREFIX + header) {
            let crc = crc32c::crc32c(bytes);
            rest[16..20].copy_from_slice(&crc.to_le_bytes());
        }
        let crc = crc32c::crc32c(&rest[..20]);
        rest[20..PREFIX].copy_from_slice(&crc.to_le_bytes());
        let end = (PREFIX + header + body).min(rest.len());
        rest = &mut rest[end..];
    }
}

/// Decodes `stream` in reads of `piece` bytes. Returns a description of each frame, then the error,
/// if any.
fn decoded(stream: &[u8], piece: usize, limits: Limits) -> Vec<String> {
    let mut decoder = Decoder::new(limits);
    let mut buffer = BytesMut::new();
    let mut all = Vec::new();
    for piece in stream.chunks(piece.max(1)) {
        decoder.room(&mut buffer);
        let room = buffer.capacity();
        // The buffer may grow to twice the received bytes plus one read, whatever length is
        // declared.
        assert!(
            room <= 2 * stream.len() + (256 << 10),
            "{room} bytes reserved for a declared length"
        );
        buffer.extend_from_slice(piece);
        loop {
            match decoder.next(&mut buffer) {
                Ok(Some(frame)) => {
                    assert!(
                        frame.header().len() <= limits.header,
                        "header exceeds the limit"
                    );
                    let kind = frame.kind();
                    let content = frame.into_message();
                    all.push(match content {
                        Ok(envelope) => format!("{kind:?} {}", check_message(envelope)),
                        Err(error) => format!("{kind:?} {error}"),
                    });
                }
                Ok(None) => break,
                Err(error) => {
                    all.push(error.to_string());
                    return all;
                }
            }
        }
    }
    all
}

/// Decodes one message. The input is the header length (two bytes, with [`IS_COMPACT`]), the header
/// and the body.
pub(crate) fn messages(mut data: &[u8]) {
    if data.len() < 2 {
        return;
    }
    let length_field = data.get_u16_le();
    let header = usize::from(length_field & !IS_COMPACT).min(data.len());
    let (header, body) = data.split_at(header);
    let mut stream = vec![0; PREFIX];
    stream[8..12].copy_from_slice(&(header.len() as u32).to_le_bytes());
    stream[12..16].copy_from_slice(&(body.len() as u32).to_le_bytes());
    stream[5] = if length_field & IS_COMPACT == 0 { 1 } else { 3 };
    stream.extend_from_slice(header);
    stream.extend_from_slice(body);
    fix_checksums(&mut stream);
    let once = decoded(&stream, stream.len(), Limits::NODE);
    assert_eq!(
        once.len(),
        1,
        "a complete frame yields one message or one error"
    );
}

/// Performs the parsing that every receiver does, and checks that the message survives re-encoding.
fn check_message(envelope: Envelope) -> String {
    if let Message::Command { slot, .. } = &envelope.message {
        assert!(slot.0 < SLOTS, "slot out of range");
    }
    if let Message::Cluster(message) = &envelope.message {
        let ring = match &message.body {
            Body::RingIs(ring) | Body::Accept { ring, .. } | Body::JoinerStore(ring) => Some(ring),
            Body::Promise { accepted, .. } => accepted.as_ref().map(|(_, ring)| ring),
            _ => None,
        };
        if let Some(Ok(ring)) = ring.map(|ring| ring.open()) {
            let again = rkv_ring::Ring::decode(&ring.encode()).expect("a decoded ring round-trips");
            assert_eq!(again.digest(), ring.digest(), "a ring changed");
            for partition in ring.partitions.partitions() {
                assert!(
                    !ring.row(partition).is_empty(),
                    "a partition without owners"
                );
            }
        }
    }
    let body = envelope.message.body().cloned().unwrap_or_default();
    if let Ok(items) = read_items(body.clone()) {
        let mut writer = ItemsWriter::new();
        items
            .iter()
            .for_each(|(key, value)| writer.push(key, value));
        assert_eq!(writer.finish(), body, "items changed");
    }
    let written = encoded(&envelope);
    let mut decoder = Decoder::new(Limits::NODE);
    let frame = decoder
        .next(&mut written.clone())
        .expect("a frame")
        .expect("a complete frame");
    let again: Envelope = frame.into_message().expect("a decoded message round-trips");
    assert_eq!(encoded(&again), written, "a message changed");
    format!("{envelope:?}")
}

fn encoded(envelope: &Envelope) -> BytesMut {
    let mut batch = Batch::of_version(rkv_wire::handshake::PROTOCOL_MAX);
    batch.push(envelope).expect("within the size limits");
    let mut bytes = BytesMut::new();
    batch.copy_to(&mut bytes);
    bytes
}

/// Runs a handshake through a man in the middle who does not know the secret.
///
/// The first byte selects roles and secrets. The rest is a script with one action per message: pass
/// it on (0), modify it (1, offset, mask), replay an earlier one (2, index), or forge one (any
/// other byte, length, bytes).
pub(crate) fn handshake(data: &[u8]) {
    let [options, script @ ..] = data else {
        return;
    };
    let mut script = Bytes::copy_from_slice(script);
    let role = if options & 1 == 0 {
        Role::Peer
    } else {
        Role::Client
    };
    let secrets = Secrets::new(Some("of the peers"), Some("of the clients"));
    let others = if options & 2 == 0 {
        secrets.clone()
    } else {
        Secrets::new(Some("a"), Some("b"))
    };
    let purpose = [Purpose::Requests, Purpose::Bulk, Purpose::Probe][usize::from(options >> 2) % 3];
    let mut acceptor = Handshake::accept(
        identity("acceptor", Role::Peer),
        secrets,
        [2; 32],
        Exchange::draw(),
        Remote::Elsewhere,
    );
    let dialled = Handshake::dial(
        identity("dialler", role),
        others,
        purpose,
        [1; 32],
        Exchange::draw(),
        Remote::Elsewhere,
    );
    let Ok((mut dialler, hello)) = dialled else {
        return;
    };
    let mut sent = vec![hello];
    let mut all_unmodified = true;
    for turn in 0..6 {
        let (message, is_unmodified) = tamper(&mut script, &sent);
        all_unmodified &= is_unmodified;
        let end = if turn % 2 == 0 {
            &mut acceptor
        } else {
            &mut dialler
        };
        match end.step(&message) {
            Step::Send(message) => sent.push(message),
            Step::Done {
                send,
                peer,
                purpose: negotiated,
                keys,
            } => {
                assert!(keys.is_some(), "the connection is not encrypted");
                assert!(options & 2 == 0, "accepted a peer without the secret");
                // The proof covers both opening messages, so neither can have been modified.
                let expected = if turn % 2 == 0 {
                    ("dialler", role)
                } else {
                    ("acceptor", Role::Peer)
                };
                assert_eq!(
                    (peer.name.as_str(), peer.role),
                    expected,
                    "wrong peer identity"
                );
                assert_eq!(negotiated, purpose, "wrong connection purpose");
                match send {
                    Some(message) => sent.push(message),
                    None => return,
                }
            }
            Step::Failed { .. } => {
                assert!(
                    !all_unmodified || options & 2 != 0,
                    "handshake failed despite matching secrets"
                );
                return;
            }
        }
    }
}

/// Applies the next action of the script. Returns the delivered message and whether it is
/// unmodified.
fn tamper(script: &mut Bytes, sent: &[Vec<u8>]) -> (Vec<u8>, bool) {
    let mut message = sent.last().cloned().unwrap_or_default();
    let mut byte = || {
        if script.is_empty() {
            0
        } else {
            script.get_u8()
        }
    };
    match byte() {
        0 => (message, true),
        1 => {
            let (offset, mask) = (usize::from(byte()), byte());
            let offset = offset % message.len().max(1);
            if let Some(changed) = message.get_mut(offset) {
                *changed ^= mask;
            }
            (message, mask == 0)
        }
        2 => {
            let which = usize::from(byte()) % sent.len();
            (sent[which].clone(), which + 1 == sent.len())
        }
        _ => {
            let length = usize::from(byte()).min(script.len());
            (script.split_to(length).to_vec(), false)
        }
    }
}

fn identity(name: &str, role: Role) -> Identity {
    Identity {
        name: name.into(),
        incarnation: Incarnation(7),
        boot: 3,
        role,
        address: "127.0.0.1:8199".into(),
        cluster: "rkv".into(),
        protocol: (1, 1),
    }
}
