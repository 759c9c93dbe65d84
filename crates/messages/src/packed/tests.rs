use bytes::BytesMut;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rkv_ring::{ClusterId, Epoch};

use super::*;
use crate::codec::compact::{self, MIN_PACKED_VERSION};
use crate::codec::{Batch, Decoder, Limits};
use crate::message::Envelope;

const COUNT: usize = 6;

fn samples(rng: &mut ChaCha8Rng) -> [Envelope; 2] {
    let (mut commands, mut answers) = (CommandsWriter::default(), AnswersWriter::default());
    for _ in 0..COUNT {
        let (answer, object) = match rng.next_u32() % 3 {
            0 => (Answer::Stored, ""),
            1 => (Answer::NotFound, ""),
            _ => (Answer::Found, "object"),
        };
        let item = PackedCommand {
            id: RequestId(rng.next_u64()),
            within_ms: rng.next_u32(),
            slot: Slot(rng.next_u32() as u16 >> 2),
            key: &b"key"[..rng.next_u32() as usize % 4],
            object: object.as_bytes(),
        };
        commands.push(&item, 1);
        assert!(answers.push(item.id, &answer, item.object, 1));
        assert!(!answers.push(item.id, &Answer::CatchingUp, item.object, 1));
    }
    let ring = RingId {
        cluster: ClusterId(1),
        lineage: 2,
        epoch: Epoch(3),
    };
    let commands = Message::Commands(commands.finish(ServiceId(1), ring).unwrap());
    let answers = Message::Answers(answers.finish().unwrap());
    [commands, answers].map(|message| Envelope { clock: 7, message })
}

fn received(envelope: &Envelope, version: u16) -> Vec<Message> {
    let (mut batch, mut bytes) = (Batch::of_version(version), BytesMut::new());
    batch.push(envelope).unwrap();
    batch.copy_to(&mut bytes);
    let mut decoder = Decoder::new(Limits::NODE);
    let frames = from_fn(|| decoder.next(&mut bytes).unwrap());
    Vec::from_iter(frames.map(|frame| frame.into_message().unwrap().message))
}

#[test]
fn only_older_peers_receive_single_messages() {
    for envelope in samples(&mut ChaCha8Rng::seed_from_u64(1)) {
        let singles = envelope.message.singles().unwrap();
        assert_eq!(singles.len(), COUNT);
        assert_eq!(received(&envelope, MIN_PACKED_VERSION - 1), singles);
        assert_eq!(received(&envelope, MIN_PACKED_VERSION), [envelope.message]);
    }
}

#[test]
fn partly_written_singles_are_not_reported_as_unsent() {
    let [commands, _] = samples(&mut ChaCha8Rng::seed_from_u64(1));
    let mut batch = Batch::of_version(MIN_PACKED_VERSION - 1);
    batch.push(&commands).unwrap();
    assert_eq!(batch.messages_written(), 0);
    batch.advance(batch.len() / 2);
    assert_eq!(batch.messages_written(), 1);
}

#[test]
fn damaged_header_is_rejected_or_has_whole_items() {
    let mut rng = ChaCha8Rng::seed_from_u64(2);
    for _ in 0..500 {
        for envelope in samples(&mut rng) {
            let mut header = Vec::new();
            assert!(compact::write(&envelope, MIN_PACKED_VERSION, &mut header));
            let truncated = Bytes::copy_from_slice(&header[..header.len() - 1]);
            assert_eq!(compact::read(&truncated), None);
            let at = 1 + rng.next_u32() as usize % (header.len() - 1);
            header[at] = rng.next_u32() as u8;
            if let Some(damaged) = compact::read(&header.into()) {
                assert_eq!(Some(received(&damaged, 1)), damaged.message.singles());
            }
        }
    }
}

#[test]
fn packed_page_means_the_same_as_its_single_command() {
    let page = PackedPage {
        from: "from".into(),
        to: "to".into(),
        most: 8,
        bare: true,
    };
    let mut object = Vec::new();
    page.encode(&mut object);
    let unpacked = |object: &[u8]| {
        let (id, within_ms, slot, key) = (RequestId(1), 1, Slot(0), &b"key"[..]);
        let mut writer = CommandsWriter::default();
        writer.push(
            &PackedCommand {
                id,
                within_ms,
                slot,
                key,
                object,
            },
            1,
        );
        let ring = rkv_ring::RingId {
            cluster: rkv_ring::ClusterId(1),
            lineage: 0,
            epoch: rkv_ring::Epoch(1),
        };
        let commands = writer.finish(ServiceId(1), ring).unwrap();
        let item = commands.iter().next().unwrap();
        commands.unpack(&item).0
    };
    assert_eq!(unpacked(&object), page.into_command("key".into()));
    // A replica rejects these as invalid objects.
    for length in 1..object.len() {
        assert!(matches!(unpacked(&object[..length]), Command::Put { .. }));
    }
}
