//! A compact header layout for the most frequent messages.
//!
//! It covers single-key puts and gets and their replies, both between nodes and between a client
//! and a node. From protocol version 2 it also covers a client's service calls, which carry the
//! commands of Raft keyspaces. It takes a third of the time of MessagePack with named fields.
//!
//! A message that needs anything else (a hint, an error, a rare option) falls back to MessagePack.
//! The layout is not extensible: when you add a field to one of these messages, either fall back
//! whenever the field is set, or allocate a new tag.
//!
//! All integers are little-endian. An optional integer with all bits set is `None`.
//!
//! ```text
//! every header            tag u8 · clock u64 · id u64 · then, depending on the tag:
//! PUT GET                 within_ms u32 · service u8 · role u8 · slot u16 · ring · key (rest)
//! STORED FOUND NOT_FOUND  nothing
//! ASK_PUT ASK_GET         within_ms u32 · has_cluster u8 · cluster u128 · n u64 · w or r u64 ·
//!                         key (rest)
//! WRITTEN GOT GOT_NONE    ring · has_stamp u8 · time u64 · boot u64 · seq u32 · replicas (rest)
//! ASK_CUSTOM              within_ms u32 · has_cluster u8 · cluster u128 · service name ·
//!                         key length u32 · key · command (rest)
//! CUSTOM                  ring · partition u16 · node name · answer (rest)
//! COMMANDS                service u8 · ring · items of `packed` (rest); the id is 0
//! ANSWERS                 items of `packed` (rest); the id is 0
//!
//! name                    length u8 · UTF-8
//! ring                    cluster u128 · lineage u64 · epoch u64
//! replica                 partition u16 · replica u8 · role u8 · result u8 · node name
//! ```

use bytes::{Buf, BufMut, Bytes};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus, Replicas};
use rkv_quorum::tally;
use rkv_ring::{ClusterId, Epoch, Partition, RingId, Slot};

use crate::message::{Answer, Command, Envelope, Message, RequestId, Role, ServiceId};
use crate::packed::{Answers, Commands};
use crate::request::{Reply, Request};

const PUT: u8 = 1;
const GET: u8 = 2;
const STORED: u8 = 3;
const FOUND: u8 = 4;
const NOT_FOUND: u8 = 5;
const ASK_PUT: u8 = 6;
const ASK_GET: u8 = 7;
const WRITTEN: u8 = 8;
const GOT: u8 = 9;
const GOT_NONE: u8 = 10;
const ASK_CUSTOM: u8 = 11;
const CUSTOM: u8 = 12;
const COMMANDS: u8 = 13;
const ANSWERS: u8 = 14;

/// The first protocol version with [`ASK_CUSTOM`] and [`CUSTOM`].
const MIN_CUSTOM_VERSION: u16 = 2;
/// The first protocol version with [`COMMANDS`] and [`ANSWERS`].
pub(crate) const MIN_PACKED_VERSION: u16 = 5;

/// Encodes an absent number.
const NONE: u64 = u64::MAX;

/// Appends the compact header of a message. Returns `false`, leaving `out` unchanged, if the
/// message has no compact form in this protocol `version`.
pub(crate) fn write(envelope: &Envelope, version: u16, out: &mut Vec<u8>) -> bool {
    let before = out.len();
    let is_compact = try_write(envelope, version, out).is_some();
    if !is_compact {
        out.truncate(before);
    }
    is_compact
}

fn try_write(envelope: &Envelope, version: u16, out: &mut Vec<u8>) -> Option<()> {
    let mut head = |tag: u8, id: &RequestId| {
        out.put_u8(tag);
        out.put_u64_le(envelope.clock);
        out.put_u64_le(id.0);
    };
    match &envelope.message {
        Message::Command {
            id,
            service,
            slot,
            ring,
            role,
            within_ms,
            command,
            body: _,
        } => {
            let (tag, key) = match command {
                Command::Put { key, hint_for } if hint_for.is_empty() => (PUT, key),
                Command::Get { key } => (GET, key),
                _ => return None,
            };
            let role = match role {
                Role::Owner => 0,
                Role::Fallback => 1,
                Role::Relayed(_) => return None,
            };
            head(tag, id);
            out.put_u32_le(*within_ms);
            out.put_u8(service.0);
            out.put_u8(role);
            out.put_u16_le(slot.0);
            put_ring(ring, out);
            out.put_slice(key);
        }
        Message::Answer {
            id,
            answer,
            body: _,
        } => match answer {
            Answer::Stored => head(STORED, id),
            Answer::Found => head(FOUND, id),
            Answer::NotFound => head(NOT_FOUND, id),
            _ => return None,
        },
        Message::Commands(commands) => {
            head(COMMANDS, &RequestId(0));
            out.put_u8(commands.service.0);
            put_ring(&commands.ring, out);
            out.put_slice(&commands.items);
        }
        Message::Answers(answers) => {
            head(ANSWERS, &RequestId(0));
            out.put_slice(&answers.0);
        }
        Message::Request {
            id,
            within_ms,
            cluster,
            request,
            body: _,
        } => {
            let (tag, key, n, quorum) = match request {
                Request::Put {
                    keyspace: None,
                    key,
                    ttl_ms: None,
                    n,
                    w,
                    pw: None,
                } => (ASK_PUT, key, n, w),
                Request::Get {
                    keyspace: None,
                    key,
                    n,
                    r,
                    pr: None,
                } => (ASK_GET, key, n, r),
                Request::Custom {
                    service,
                    key,
                    command,
                } if version >= MIN_CUSTOM_VERSION => {
                    head(ASK_CUSTOM, id);
                    out.put_u32_le(*within_ms);
                    put_cluster(*cluster, out);
                    put_name(service, out)?;
                    out.put_u32_le(u32::try_from(key.len()).ok()?);
                    out.put_slice(key);
                    out.put_slice(command);
                    return Some(());
                }
                _ => return None,
            };
            head(tag, id);
            out.put_u32_le(*within_ms);
            put_cluster(*cluster, out);
            out.put_u64_le(n.map_or(NONE, u64::from));
            out.put_u64_le(quorum.map_or(NONE, u64::from));
            out.put_slice(key);
        }
        Message::Reply {
            id,
            ring,
            reply,
            body: _,
        } => {
            let (tag, context, replicas) = match &**reply {
                Reply::Written { context, replicas } => (WRITTEN, Some(*context), replicas),
                Reply::Got {
                    found,
                    context,
                    replicas,
                } => (if *found { GOT } else { GOT_NONE }, *context, replicas),
                Reply::Custom {
                    node,
                    partition,
                    answer,
                } if version >= MIN_CUSTOM_VERSION => {
                    head(CUSTOM, id);
                    put_ring(ring, out);
                    out.put_u16_le(partition.0);
                    put_name(node.as_str(), out)?;
                    out.put_slice(answer);
                    return Some(());
                }
                _ => return None,
            };
            head(tag, id);
            put_ring(ring, out);
            let stamp = context.unwrap_or_default();
            out.put_u8(u8::from(context.is_some()));
            out.put_u64_le(stamp.time);
            out.put_u64_le(stamp.boot);
            out.put_u32_le(stamp.seq);
            for replica in replicas {
                put_replica(replica, out)?;
            }
        }
        _ => return None,
    }
    Some(())
}

fn put_cluster(cluster: Option<ClusterId>, out: &mut Vec<u8>) {
    out.put_u8(u8::from(cluster.is_some()));
    out.put_u128_le(cluster.map_or(0, |cluster| cluster.0));
}

fn put_ring(ring: &RingId, out: &mut Vec<u8>) {
    out.put_u128_le(ring.cluster.0);
    out.put_u64_le(ring.lineage);
    out.put_u64_le(ring.epoch.0);
}

fn put_replica(replica: &ReplicaResult, out: &mut Vec<u8>) -> Option<()> {
    let result = match replica.result {
        ReplicaStatus::Ok => 0,
        ReplicaStatus::NotFound => 1,
        ReplicaStatus::Stale => 2,
        ReplicaStatus::Timeout | ReplicaStatus::Busy | ReplicaStatus::Error(_) => return None,
    };
    out.put_u16_le(replica.partition.0);
    out.put_u8(replica.replica);
    out.put_u8(match replica.role {
        tally::Role::Owner => 0,
        tally::Role::Fallback => 1,
    });
    out.put_u8(result);
    put_name(replica.node.as_str(), out)
}

fn put_name(name: &str, out: &mut Vec<u8>) -> Option<()> {
    out.put_u8(u8::try_from(name.len()).ok()?);
    out.put_slice(name.as_bytes());
    Some(())
}

/// Decodes a compact header into a message without its body. Returns `None` if it is invalid.
///
/// The key of a put or get is a slice of `header`. Data for a service or its caller is copied,
/// because they may retain it, which would keep the whole receive buffer alive.
pub(crate) fn read(header: &Bytes) -> Option<Envelope> {
    let mut rest = &header[..];
    let tag = rest.try_get_u8().ok()?;
    let clock = rest.try_get_u64_le().ok()?;
    let id = RequestId(rest.try_get_u64_le().ok()?);
    let body = Bytes::new();
    let message = match tag {
        PUT | GET => {
            let within_ms = rest.try_get_u32_le().ok()?;
            let service = ServiceId(rest.try_get_u8().ok()?);
            let role = match rest.try_get_u8().ok()? {
                0 => Role::Owner,
                1 => Role::Fallback,
                _ => return None,
            };
            let slot = Slot::try_from(rest.try_get_u16_le().ok()?).ok()?;
            let ring = get_ring(&mut rest)?;
            let key = header.slice_ref(std::mem::take(&mut rest));
            let command = match tag {
                PUT => Command::Put {
                    key,
                    hint_for: Vec::new(),
                },
                _ => Command::Get { key },
            };
            Message::Command {
                id,
                service,
                slot,
                ring,
                role,
                within_ms,
                command,
                body,
            }
        }
        STORED | FOUND | NOT_FOUND => {
            let answer = match tag {
                STORED => Answer::Stored,
                FOUND => Answer::Found,
                _ => Answer::NotFound,
            };
            Message::Answer { id, answer, body }
        }
        COMMANDS if id.0 == 0 => {
            let service = ServiceId(rest.try_get_u8().ok()?);
            let ring = get_ring(&mut rest)?;
            let items = header.slice_ref(std::mem::take(&mut rest));
            Message::Commands(Commands::decode(service, ring, items)?)
        }
        ANSWERS if id.0 == 0 => {
            let items = header.slice_ref(std::mem::take(&mut rest));
            Message::Answers(Answers::decode(items)?)
        }
        ASK_PUT | ASK_GET => {
            let within_ms = rest.try_get_u32_le().ok()?;
            let cluster = get_cluster(&mut rest)?;
            let n = get_number(&mut rest)?;
            let quorum = get_number(&mut rest)?;
            let key = header.slice_ref(std::mem::take(&mut rest));
            let request = match tag {
                ASK_PUT => Request::Put {
                    keyspace: None,
                    key,
                    ttl_ms: None,
                    n,
                    w: quorum,
                    pw: None,
                },
                _ => Request::Get {
                    keyspace: None,
                    key,
                    n,
                    r: quorum,
                    pr: None,
                },
            };
            Message::Request {
                id,
                within_ms,
                cluster,
                request,
                body,
            }
        }
        ASK_CUSTOM => {
            let within_ms = rest.try_get_u32_le().ok()?;
            let cluster = get_cluster(&mut rest)?;
            let service = get_name(&mut rest)?.to_owned();
            let length = rest.try_get_u32_le().ok()? as usize;
            let (key, command) = std::mem::take(&mut rest).split_at_checked(length)?;
            let request = Request::Custom {
                service,
                key: Bytes::copy_from_slice(key),
                command: Bytes::copy_from_slice(command),
            };
            Message::Request {
                id,
                within_ms,
                cluster,
                request,
                body,
            }
        }
        CUSTOM => {
            let ring = get_ring(&mut rest)?;
            let reply = Box::new(Reply::Custom {
                partition: Partition(rest.try_get_u16_le().ok()?),
                node: get_name(&mut rest)?.into(),
                answer: Bytes::copy_from_slice(std::mem::take(&mut rest)),
            });
            Message::Reply {
                id,
                ring,
                reply,
                body,
            }
        }
        WRITTEN | GOT | GOT_NONE => {
            let ring = get_ring(&mut rest)?;
            let has_stamp = get_bool(&mut rest)?;
            let stamp = Timestamp {
                time: rest.try_get_u64_le().ok()?,
                boot: rest.try_get_u64_le().ok()?,
                seq: rest.try_get_u32_le().ok()?,
            };
            let context = has_stamp.then_some(stamp);
            let mut replicas = Replicas::new();
            while !rest.is_empty() {
                replicas.push(get_replica(&mut rest)?);
            }
            let reply = match tag {
                WRITTEN => Reply::Written {
                    context: context?,
                    replicas,
                },
                _ => Reply::Got {
                    found: tag == GOT,
                    context,
                    replicas,
                },
            };
            let reply = Box::new(reply);
            Message::Reply {
                id,
                ring,
                reply,
                body,
            }
        }
        _ => return None,
    };
    rest.is_empty().then_some(Envelope { clock, message })
}

fn get_bool(rest: &mut &[u8]) -> Option<bool> {
    match rest.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// Reads an optional number. The outer `None` means that the input is invalid.
fn get_number(rest: &mut &[u8]) -> Option<Option<u32>> {
    match rest.try_get_u64_le().ok()? {
        NONE => Some(None),
        number => u32::try_from(number).ok().map(Some),
    }
}

/// Reads an optional cluster ID. The outer `None` means that the input is invalid.
fn get_cluster(rest: &mut &[u8]) -> Option<Option<ClusterId>> {
    let has_cluster = get_bool(rest)?;
    Some(has_cluster.then_some(ClusterId(rest.try_get_u128_le().ok()?)))
}

fn get_name<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::from(rest.try_get_u8().ok()?);
    let name;
    (name, *rest) = rest.split_at_checked(length)?;
    std::str::from_utf8(name).ok()
}

fn get_ring(rest: &mut &[u8]) -> Option<RingId> {
    Some(RingId {
        cluster: ClusterId(rest.try_get_u128_le().ok()?),
        lineage: rest.try_get_u64_le().ok()?,
        epoch: Epoch(rest.try_get_u64_le().ok()?),
    })
}

fn get_replica(rest: &mut &[u8]) -> Option<ReplicaResult> {
    let partition = Partition(rest.try_get_u16_le().ok()?);
    let replica = rest.try_get_u8().ok()?;
    let role = match get_bool(rest)? {
        false => tally::Role::Owner,
        true => tally::Role::Fallback,
    };
    let result = match rest.try_get_u8().ok()? {
        0 => ReplicaStatus::Ok,
        1 => ReplicaStatus::NotFound,
        2 => ReplicaStatus::Stale,
        _ => return None,
    };
    Some(ReplicaResult {
        node: get_name(rest)?.into(),
        partition,
        replica,
        role,
        result,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring() -> RingId {
        RingId {
            cluster: ClusterId(u128::MAX / 3),
            lineage: 1 << 50,
            epoch: Epoch(7),
        }
    }

    fn replica(node: &str, result: ReplicaStatus) -> ReplicaResult {
        ReplicaResult {
            node: node.into(),
            partition: Partition(500),
            replica: 2,
            role: tally::Role::Fallback,
            result,
        }
    }

    fn command(role: Role, command: Command) -> Message {
        Message::Command {
            id: RequestId(1 << 63),
            service: ServiceId(9),
            slot: Slot(16_383),
            ring: ring(),
            role,
            within_ms: u32::MAX,
            command,
            body: Bytes::new(),
        }
    }

    fn put(hint_for: &[&str]) -> Command {
        Command::Put {
            key: Bytes::from_static(b"key"),
            hint_for: hint_for.iter().map(|&node| node.into()).collect(),
        }
    }

    fn request(request: Request, cluster: Option<ClusterId>) -> Message {
        Message::Request {
            id: RequestId(4),
            within_ms: 5_000,
            cluster,
            request,
            body: Bytes::new(),
        }
    }

    fn get_request(n: Option<u32>, pr: Option<u32>) -> Request {
        Request::Get {
            keyspace: None,
            key: Bytes::from_static(b"k"),
            n,
            r: Some(u32::MAX),
            pr,
        }
    }

    fn put_request(keyspace: Option<&str>, ttl_ms: Option<u64>) -> Request {
        Request::Put {
            keyspace: keyspace.map(str::to_owned),
            key: Bytes::new(),
            ttl_ms,
            n: None,
            w: Some(0),
            pw: None,
        }
    }

    fn reply(reply: Reply) -> Message {
        Message::Reply {
            id: RequestId(4),
            ring: ring(),
            reply: Box::new(reply),
            body: Bytes::new(),
        }
    }

    fn written(replicas: &[ReplicaResult]) -> Message {
        let context = Timestamp {
            time: 1 << 60,
            boot: 2,
            seq: 3,
        };
        let replicas = replicas.iter().cloned().collect();
        reply(Reply::Written { context, replicas })
    }

    fn answer(answer: Answer) -> Message {
        Message::Answer {
            id: RequestId(0),
            answer,
            body: Bytes::new(),
        }
    }

    fn compact_messages() -> Vec<Message> {
        let got = |found, context| Reply::Got {
            found,
            context,
            replicas: Replicas::new(),
        };
        let key = Bytes::new();
        vec![
            command(Role::Owner, put(&[])),
            command(Role::Fallback, Command::Get { key }),
            answer(Answer::Stored),
            answer(Answer::Found),
            answer(Answer::NotFound),
            request(get_request(None, None), None),
            request(get_request(Some(0), None), Some(ClusterId(0))),
            request(put_request(None, None), Some(ClusterId(u128::MAX))),
            written(&[]),
            written(&[
                replica("node1", ReplicaStatus::Ok),
                replica("", ReplicaStatus::NotFound),
                replica("n", ReplicaStatus::Stale),
            ]),
            reply(got(true, Some(Timestamp::default()))),
            reply(got(false, None)),
        ]
    }

    /// Returns a call to the service `name`, and a reply from the node `name`.
    fn custom(name: &str) -> [Message; 2] {
        let call = Request::Custom {
            service: name.to_owned(),
            key: Bytes::from_static(b"key"),
            command: Bytes::from_static(b"command"),
        };
        let answer = Reply::Custom {
            node: name.into(),
            partition: Partition(500),
            answer: Bytes::from_static(b"answer"),
        };
        [request(call, Some(ClusterId(3))), reply(answer)]
    }

    /// An older node or client would close the connection on an unknown tag.
    #[test]
    fn version_1_gets_no_newer_tags() {
        let is_compact = |message| write(&Envelope { clock: 0, message }, 1, &mut Vec::new());
        assert!(compact_messages().into_iter().all(is_compact));
        assert!(!custom("strong").into_iter().any(is_compact));
    }

    fn header(message: Message) -> Option<(Envelope, Bytes)> {
        let clock = 1 << 61;
        let envelope = Envelope { clock, message };
        let mut header = vec![1, 2];
        match write(&envelope, MIN_CUSTOM_VERSION, &mut header) {
            true => Some((envelope, Bytes::from(header.split_off(2)))),
            false => {
                assert_eq!(header, [1, 2], "the buffer is unchanged");
                None
            }
        }
    }

    #[test]
    fn compact_headers_round_trip() {
        for message in compact_messages().into_iter().chain(custom("strong")) {
            let (envelope, header) = header(message).expect("has a compact form");
            assert_eq!(read(&header).as_ref(), Some(&envelope));
            // A truncated or extended header may decode, for example with another key or fewer
            // replicas, but never to the same message.
            for cut in 0..header.len() {
                let shorter = read(&header.slice(..cut));
                assert_ne!(shorter.as_ref(), Some(&envelope));
            }
            let longer = Bytes::from([&header[..], &[0]].concat());
            assert_ne!(read(&longer).as_ref(), Some(&envelope));
        }
    }

    #[test]
    fn unsupported_fields_fall_back_to_messagepack() {
        let session = crate::message::SessionId { boot: 1, number: 1 };
        let key = Bytes::new();
        let long = "n".repeat(256);
        for message in [
            command(Role::Relayed(session), put(&[])),
            command(Role::Owner, put(&["node2"])),
            command(Role::Owner, Command::Repair { key }),
            answer(Answer::Busy),
            request(get_request(None, Some(1)), None),
            request(put_request(Some("other"), None), None),
            request(put_request(None, Some(1)), None),
            request(Request::Ring, None),
            written(&[
                replica("node1", ReplicaStatus::Ok),
                replica("n", ReplicaStatus::Busy),
            ]),
            written(&[replica(&long, ReplicaStatus::Ok)]),
            Message::AskHints { id: RequestId(1) },
        ] {
            assert_eq!(header(message.clone()), None, "{message:?}");
        }
        assert_eq!(custom(&long).map(header), [None, None]);
    }

    #[test]
    fn invalid_field_values_are_rejected() {
        let changed = |message: Message, at: usize, byte: u8| {
            let (_, bytes) = header(message).expect("has a compact form");
            let mut bytes = bytes.to_vec();
            bytes[at] = byte;
            read(&Bytes::from(bytes))
        };
        let put = || command(Role::Owner, put(&[]));
        assert_eq!(changed(put(), 0, 99), None, "unknown tag");
        assert_eq!(changed(put(), 22, 2), None, "unknown role");
        assert_eq!(changed(put(), 24, 0x40), None, "slot out of range");
        let get = || request(get_request(None, None), None);
        assert_eq!(changed(get(), 21, 2), None, "invalid boolean");
        assert_eq!(changed(get(), 38, 0), None, "number exceeds 32 bits");
        let written = || written(&[replica("node1", ReplicaStatus::Ok)]);
        assert_eq!(changed(written(), 49, 0), None, "write without a timestamp");
        assert_eq!(changed(written(), 74, 9), None, "unknown result");
        assert_eq!(changed(written(), 76, 0xff), None, "invalid UTF-8");
    }
}
