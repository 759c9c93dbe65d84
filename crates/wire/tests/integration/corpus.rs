//! Replays the fuzz corpora as regression tests. See `fuzz/entry.rs` and `scripts/fuzz`.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use rkv_messages::alarm::{Alarm, AlarmKind};
use rkv_messages::codec::{Batch, PREFIX};
use rkv_messages::items::one_item;
use rkv_messages::message::{
    Answer, Command, HintReport, NodeHealth, RepairReport, ReplicaReport, ReplicaState, Report,
    RequestId, Role, ServiceId, SessionId, Totals, TransferKind, TransferReport, VnodeId,
};
use rkv_messages::request::{Reply, Request};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus};
use rkv_quorum::tally;
use rkv_ring::cluster::{Body, ClusterMessage, EncodedRing};
use rkv_ring::{ClusterId, Incarnation, Member, Partition, PartitionCount, Ring, Slot, Status};
use rkv_wire::{Envelope, Message};

#[path = "../../fuzz/entry.rs"]
mod entry;

fn corpus_dir(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target)
}

fn replay(target: &str, entry: fn(&[u8])) {
    let mut count = 0;
    for file in fs::read_dir(corpus_dir(target)).unwrap() {
        let file = file.unwrap().path();
        println!("{}", file.display()); // Shown if the input panics.
        entry(&fs::read(&file).unwrap());
        count += 1;
    }
    assert!(count > 0, "no corpus of {target}");
}

#[test]
fn frames() {
    replay("frames", entry::frames);
}

#[test]
fn messages() {
    replay("messages", entry::messages);
}

#[test]
fn handshake() {
    replay("handshake", entry::handshake);
}

/// Writes a message of each kind as the fuzzers' seed inputs. Run it again after changing the
/// messages.
#[test]
#[ignore = "writes the seed inputs into the source tree"]
fn seeds() {
    for (name, message) in samples() {
        let mut batch = Batch::of_version(rkv_wire::handshake::PROTOCOL_MAX);
        batch
            .push(&Envelope {
                clock: 1 << 40,
                message,
            })
            .unwrap();
        let mut frame = BytesMut::new();
        batch.copy_to(&mut frame);
        let length = u16::from_le_bytes([frame[8], frame[9]]);
        let header = length | if frame[5] == 3 { entry::IS_COMPACT } else { 0 };
        let one = [&header.to_le_bytes(), &frame[PREFIX..]].concat();
        fs::write(corpus_dir("messages").join(name), one).unwrap();
        fs::write(
            corpus_dir("frames").join(name),
            [&[0x82, 7], &frame[..]].concat(),
        )
        .unwrap();
    }
    let scripts: [(&str, &[u8]); 5] = [
        ("peers", &[0]),
        ("client", &[1]),
        ("strangers", &[2]),
        ("changed", &[4, 0, 1, 9, 1]),
        ("repeated", &[8, 0, 0, 2, 1]),
    ];
    for (name, script) in scripts {
        fs::write(corpus_dir("handshake").join(name), script).unwrap();
    }
}

fn samples() -> Vec<(&'static str, Message)> {
    let id = RequestId(7);
    let ring = ring();
    let ring_id = ring.id();
    let copy = VnodeId {
        service: ServiceId(1),
        partition: Partition(3),
    };
    let session = SessionId { boot: 9, number: 1 };
    let totals = Totals {
        entries: 1,
        bytes: 2,
        hash: 3,
    };
    let key = Bytes::from_static(b"\x01\x2f\x96kkkkkkkk");
    let body = one_item(&key, b"value");
    let command = |role, command| Message::Command {
        id,
        service: ServiceId(1),
        slot: Slot(12182),
        ring: ring_id,
        role,
        within_ms: 5000,
        command,
        body: Bytes::from_static(b"object"),
    };
    let answer = |answer| Message::Answer {
        id,
        answer,
        body: Bytes::new(),
    };
    let stamp = Timestamp::default();
    let stored = |node: &str, replica| ReplicaResult {
        node: node.into(),
        partition: Partition(3),
        replica,
        role: tally::Role::Owner,
        result: ReplicaStatus::Ok,
    };
    let cluster_message = |body| {
        Message::Cluster(Box::new(ClusterMessage {
            branch: None,
            incarnation: Incarnation(5),
            boot: 1,
            peer: "127.0.0.1:8199".into(),
            body,
        }))
    };
    vec![
        (
            "put",
            command(
                Role::Owner,
                Command::Put {
                    key: key.clone(),
                    hint_for: vec!["b".into()],
                },
            ),
        ),
        (
            "get",
            command(Role::Relayed(session), Command::Get { key: key.clone() }),
        ),
        (
            "hint",
            command(
                Role::Fallback,
                Command::Hint {
                    key: key.clone(),
                    missing: vec!["b".into()],
                },
            ),
        ),
        (
            "plain_get",
            command(Role::Owner, Command::Get { key: key.clone() }),
        ),
        ("plain_stored", answer(Answer::Stored)),
        (
            "plain_ask",
            Message::Request {
                id,
                within_ms: 5000,
                cluster: Some(ring_id.cluster),
                request: Request::Put {
                    keyspace: None,
                    key: key.clone(),
                    ttl_ms: None,
                    n: Some(3),
                    w: None,
                    pw: None,
                },
                body: Bytes::from_static(b"value"),
            },
        ),
        (
            "plain_written",
            Message::Reply {
                id,
                ring: ring_id,
                reply: Box::new(Reply::Written {
                    context: stamp,
                    replicas: [stored("a", 0), stored("b", 1)].into_iter().collect(),
                }),
                body: Bytes::new(),
            },
        ),
        (
            "plain_call",
            Message::Request {
                id,
                within_ms: 5000,
                cluster: None,
                request: Request::Custom {
                    service: "ping".to_owned(),
                    key: key.clone(),
                    command: key.clone(),
                },
                body: Bytes::new(),
            },
        ),
        (
            "plain_called",
            Message::Reply {
                id,
                ring: ring_id,
                reply: Box::new(Reply::Custom {
                    node: "a".into(),
                    partition: Partition(1),
                    answer: key.clone(),
                }),
                body: Bytes::new(),
            },
        ),
        ("custom", command(Role::Owner, Command::Custom(key.clone()))),
        ("newer", answer(Answer::Newer(stamp))),
        ("moved", answer(Answer::Moved(ring_id))),
        (
            "failed",
            answer(Answer::Failed {
                text: "no".into(),
                maybe_applied: true,
            }),
        ),
        ("held", answer(Answer::Held(ReplicaState::Serving))),
        (
            "open",
            Message::HandoffOpen {
                copy,
                session,
                ring: ring_id,
                attempt: 2,
                resume: true,
                reaped: 9,
            },
        ),
        (
            "opened",
            Message::HandoffOpened {
                copy,
                session,
                kept: Some(totals),
                refused: Some("no".into()),
                full: true,
            },
        ),
        (
            "items",
            Message::HandoffItems {
                copy,
                session,
                seq: 1,
                body: body.clone(),
            },
        ),
        (
            "took",
            Message::HandoffTook {
                copy,
                session,
                items: 1,
                forwards: 2,
            },
        ),
        (
            "mark",
            Message::HandoffMark {
                copy,
                session,
                items: 1,
                forwards: 2,
                totals,
            },
        ),
        (
            "marked",
            Message::HandoffMarked {
                copy,
                session,
                forwards: 2,
                equal: true,
            },
        ),
        (
            "asksums",
            Message::AskSums {
                id,
                copy,
                ring: ring_id,
                numbered: 0,
                both_ways: true,
                sums: vec![(0, 16_383, 3, 7).into()],
                chunks: None,
            },
        ),
        (
            "sums",
            Message::SumsAre {
                id,
                refused: Some(Answer::Busy),
                differ: vec![(0, 16_383, 4, 8).into()],
                reaped: 9,
                equal_chunks: None,
            },
        ),
        (
            "compare",
            Message::Compare {
                id,
                copy,
                ring: ring_id,
                numbered: 0,
                from: key.clone(),
                to: key.clone(),
                both_ways: true,
                spares: true,
                body: body.clone(),
            },
        ),
        (
            "compared",
            Message::Compared {
                id,
                lacking: vec![1, 2],
                absent: vec![1],
                spared: true,
                refused: Some(Answer::Busy),
                upto: key,
                body: body.clone(),
            },
        ),
        ("feed", Message::Feed { body: body.clone() }),
        (
            "fill",
            Message::Fill {
                id,
                copy,
                ring: ring_id,
                numbered: 0,
                mends: true,
                body,
            },
        ),
        (
            "hints",
            Message::HintsAre {
                id,
                numbered: 0,
                counted: vec![copy],
                history: None,
            },
        ),
        (
            "unsettled",
            Message::UnsettledAre {
                id,
                ring: ring_id,
                copies: vec![copy],
            },
        ),
        (
            "ring",
            cluster_message(Body::RingIs(EncodedRing::of(&ring))),
        ),
        (
            "pull",
            cluster_message(Body::PullRing {
                cluster: ring.cluster,
                lineage: 0,
                have: ring.epoch,
            }),
        ),
        (
            "askrepair",
            Message::AskRepair {
                id,
                ring: ring_id,
                partition: Some(Partition(3)),
                begin: true,
            },
        ),
        (
            "repair",
            Message::RepairIs {
                id,
                begun: 1,
                copies: vec![RepairReport {
                    copy,
                    state: ReplicaState::Serving,
                    exchanged_ms: Some(9),
                    repaired: 1,
                    divergence: 2,
                    with: Some("a".into()),
                    asked_for: vec!["b".into()],
                    last_error: Some("no".into()),
                }],
            },
        ),
        (
            "report",
            Message::ReportIs {
                id,
                report: Box::new(report(copy, totals)),
            },
        ),
    ]
}

fn ring() -> Ring {
    let member = Member::for_test(5, Status::Valid);
    let partitions = PartitionCount::new(8).unwrap();
    Ring::found(ClusterId(7), "rkv", partitions, 3, "a".into(), member)
}

fn report(copy: VnodeId, totals: Totals) -> Report {
    Report {
        ring: Some(ring().id()),
        digest: "00".into(),
        version: "0.1.0".into(),
        clock: 0,
        newest: 9,
        copies: vec![ReplicaReport {
            copy,
            state: ReplicaState::Sending,
            totals,
            live: 1,
            ending: 1,
            elsewhere: Vec::new(),
            removals: Vec::new(),
            whole: true,
            counting: false,
            asked: 1,
        }],
        groups: Vec::new(),
        store: None,
        settings: Default::default(),
        redis: None,
        is_backfilled: false,
        may_request_base: false,
        retained: Default::default(),
        hints: vec![HintReport {
            copy,
            keys: 1,
            waiting_for: vec!["b".into()],
        }],
        transfers: vec![TransferReport {
            kind: TransferKind::Ownership,
            copy,
            from: "a".into(),
            to: "b".into(),
            active: true,
            settled: false,
            keys_done: 1,
            keys_total: 2,
            bytes_done: 3,
            bytes_total: 4,
            keys_per_s: 5,
            waiting_for: Some("a".into()),
            last_error: None,
        }],
        warnings: vec!["a folder".into()],
        troubles: vec![Alarm {
            cause: AlarmKind::DiskFull,
            what: "the disk is full".into(),
            remedy: "free some space".into(),
            since_ms: 1,
        }],
        vitals: Some(NodeHealth {
            wall_ms: 9,
            up_ms: 7,
            disk: Some((1, 2)),
            clock_ahead_ms: -3,
            missing_ms: [("node3".into(), 5)].into(),
            certificate_expiry_s: None,
        }),
        hot_keys: Vec::new(),
        traces: 3,
        reaping_waits_for: Some("node3, which is away".to_owned()),
    }
}
