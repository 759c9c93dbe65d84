//! Tests services that implement `Handler`: batches, scans, quorums, pages and lifecycle callbacks.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, EntryPage, PageRange, ResultPage};
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_messages::service::{CallExtras, CallScope, VnodeRequest, pack, unpack};
use rkv_quorum::clock::Timestamp;
use rkv_ring::plan::cancel;
use rkv_ring::{NodeName, Partition, Slot};
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Entries, Handler, HandlerError, HandlerService, Service, Settings};
use serde::{Deserialize, Serialize};

use crate::hosts::resize::resized;

const NOTES: ServiceId = ServiceId(9);
const CALL: RequestId = RequestId(1);

thread_local! {
    /// The lifecycle callbacks of this test's handlers.
    static EVENTS: RefCell<Vec<(&'static str, Partition)>> = RefCell::default();
}

#[derive(Serialize, Deserialize)]
enum Op {
    Put(String, u32),
    Delete(String),
    Get(String),
    /// Scans a prefix to its end, in pages of this size.
    Scan(String, usize),
    Fail,
}

/// The pages that a command has read.
type Pages = Vec<Vec<(String, u32)>>;

/// Executes a list of operations.
struct Notes(Partition);

fn text((key, value): (Bytes, u32)) -> (String, u32) {
    (String::from_utf8(key.to_vec()).unwrap(), value)
}

impl Notes {
    fn log(&self, event: &'static str) {
        EVENTS.with_borrow_mut(|events| events.push((event, self.0)));
    }
}

impl Handler for Notes {
    type Value = u32;
    type Command = Vec<Op>;
    type Reply = Pages;
    type Query = ();
    type Item = (String, u32);

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u32>,
        ops: Vec<Op>,
    ) -> Result<Pages, HandlerError> {
        let mut pages = Pages::new();
        for op in ops {
            match op {
                Op::Put(key, value) => entries.put(key, &value)?,
                Op::Delete(key) => entries.delete(key)?,
                Op::Get(key) => pages.push(Vec::from_iter(entries.get(&key)?.map(|it| (key, it)))),
                Op::Scan(prefix, limit) => {
                    let mut from = Some(Cursor::default());
                    while from.is_some() {
                        let page = entries.scan(&prefix, from, limit)?;
                        pages.push(page.entries.into_iter().map(text).collect());
                        from = page.next;
                    }
                }
                Op::Fail => return Err("failed".into()),
            }
        }
        Ok(pages)
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, u32)>,
    ) -> Result<Vec<(String, u32)>, HandlerError> {
        Ok(page.into_iter().map(text).collect())
    }

    fn start(&mut self) {
        self.log("start");
    }

    fn stop(&mut self) {
        self.log("stop");
    }

    fn handoff_starting(&mut self, _: &NodeName) -> Result<(), HandlerError> {
        self.log("handoff_starting");
        Ok(())
    }

    fn handoff_finished(&mut self, _: &NodeName) {
        self.log("handoff_finished");
    }

    fn handoff_cancelled(&mut self) {
        self.log("handoff_cancelled");
    }
}

fn cluster(nodes: &[&str], replicas: u8, settings: Settings) -> TestRing {
    let services =
        || -> Vec<Arc<dyn Service>> { vec![Arc::new(HandlerService::new(NOTES, "notes", Notes))] };
    let mut ring = TestRing::found(nodes[0], replicas, settings, services);
    nodes.iter().for_each(|node| ring.join(node));
    ring.pass(2_000);
    ring
}

fn three() -> TestRing {
    cluster(&["a", "b", "c"], 3, SETTINGS)
}

fn put(key: &str, value: u32) -> Op {
    Op::Put(key.to_owned(), value)
}

fn request(key: &str, ops: &[Op], scope: CallScope) -> VnodeRequest {
    VnodeRequest::Call {
        key: Bytes::from(key.to_owned()),
        command: pack(&ops),
        scope,
    }
}

/// Sends a request for the slot of `{t}`, and returns the reply or the error text.
fn ask(ring: &mut TestRing, node: &str, request: VnodeRequest) -> Result<Bytes, String> {
    let (command, body) = request.to_command();
    match ring.ask(node, (NOTES, Slot::of(b"t")), command, body) {
        (Answer::Custom(reply), body) => Ok([reply, body].concat().into()),
        (Answer::Failed { text, .. }, _) => Err(text),
        (other, _) => Err(format!("{other:?}")),
    }
}

fn call(ring: &mut TestRing, node: &str, ops: &[Op]) -> Result<Pages, String> {
    let reply = ask(ring, node, request("t", ops, CallScope::default()))?;
    Ok(unpack(&reply).unwrap())
}

/// Starts a call at `node` whose reply will appear among the messages in flight.
fn begin(ring: &TestRing, node: &NodeName, key: &str, ops: &[Op], scope: CallScope) {
    send(ring, node, key, &request(key, ops, scope));
}

fn send(ring: &TestRing, node: &NodeName, key: &str, request: &VnodeRequest) {
    let (command, body) = request.to_command();
    let message = Message::Command {
        id: CALL,
        service: NOTES,
        slot: Slot::of(key.as_bytes()),
        ring: ring.ring.id(),
        role: Role::Owner,
        within_ms: 30_000,
        command,
        body,
    };
    ring.arrive(("client".into(), node.clone(), message));
}

/// Delivers the messages that `passes` accepts and drops the others. Returns the reply to `begin`.
fn deliver(ring: &TestRing, mut passes: impl FnMut(&str, &Message) -> bool) -> Option<Answer> {
    let mut reply = None;
    while let Some((from, to, message)) = ring.next() {
        match message {
            Message::Answer { answer, .. } if to.as_str() == "client" => reply = Some(answer),
            message if passes(to.as_str(), &message) => ring.arrive((from, to, message)),
            _ => {}
        }
    }
    reply
}

/// Returns the number of entries, including tombstones, in the partition of `key` on `node`.
fn stored(ring: &TestRing, node: &str, key: &str) -> usize {
    let replica = VnodeId {
        service: NOTES,
        partition: ring.ring.partition_of(Slot::of(key.as_bytes())),
    };
    ring.host(node).shown(replica).unwrap().len()
}

/// Returns some hash tags of `partition`.
fn tags(ring: &TestRing, partition: Partition) -> impl Iterator<Item = String> + use<> {
    let count = ring.ring.partitions;
    let tags = (0..).map(|number| format!("{{{number}}}"));
    tags.filter(move |tag| count.partition_of(Slot::of(tag.as_bytes())) == partition)
}

/// Starts the join of `d`, and returns the source and a hash tag of a handoff to it.
fn begin_join(ring: &mut TestRing) -> (NodeName, String) {
    ring.start("d");
    ring.adopt(ring.joined("d"));
    let mut moves = ring.ring.moves.iter();
    let (partition, handoff) = moves.find(|(_, it)| it.to.as_str() == "d").unwrap();
    (handoff.from.clone(), tags(ring, *partition).next().unwrap())
}

#[test]
fn standby_rejects_commands_that_write() {
    let mut ring = cluster(&["a"], 1, SETTINGS);
    call(&mut ring, "a", &[put("{t}k", 1)]).unwrap();
    let mut standby = (*ring.ring).clone();
    standby.epoch.0 += 1;
    standby.change_log.standby.read_only = true;
    ring.adopt(standby);
    let error = call(&mut ring, "a", &[put("{t}k", 2)]).unwrap_err();
    assert!(error.contains("read-only standby"), "{error}");
    let pages = call(&mut ring, "a", &[Op::Get("{t}k".to_owned())]);
    assert_eq!(pages.unwrap(), [[("{t}k".to_owned(), 1)]]);
}

#[test]
fn owners_and_handoff_target_store_a_batch_whole() {
    let mut ring = three();
    begin_join(&mut ring);
    // Without its mark a handoff stays open, and the source forwards each write.
    let is_no_mark = |message: &Message| !matches!(message, Message::HandoffMark { .. });
    let mut open = None;
    for _ in 0..10 {
        ring.tick();
        deliver(&ring, |_, message| {
            if let Message::HandoffMark { copy, .. } = message {
                open = Some(copy.partition);
            }
            is_no_mark(message)
        });
    }
    let executor = ring.ring.row(open.unwrap())[0].clone();
    let tag = tags(&ring, open.unwrap()).next().unwrap();
    let ops = ["x", "y", "z"].map(|name| put(&format!("{name}{tag}"), 1));
    begin(&ring, &executor, &tag, &ops, CallScope::default());
    let counts = || ["a", "b", "c", "d"].map(|node| stored(&ring, node, &tag));
    let reply = deliver(&ring, |_, message| {
        assert!(counts().iter().all(|it| [0, 3].contains(it)), "{message:?}");
        is_no_mark(message)
    });
    assert!(matches!(reply, Some(Answer::Custom(_))), "{reply:?}");
    assert_eq!(counts(), [3; 4]);
}

#[test]
fn owner_that_was_down_receives_the_whole_batch() {
    let mut ring = three();
    ring.host("a").set_liveness(&"c".into(), false);
    call(&mut ring, "a", &[put("x{t}", 1), put("y{t}", 2)]).unwrap();
    let hints = ring.host("a").report().hints;
    assert_eq!(hints.iter().map(|it| it.keys).sum::<u64>(), 2);
    assert_eq!(stored(&ring, "c", "t"), 0);
    ring.host("a").set_liveness(&"c".into(), true);
    ring.pass(500);
    assert_eq!(stored(&ring, "c", "t"), 2);
}

#[test]
fn failed_command_writes_nothing() {
    let mut ring = three();
    let own = ring.ring.partition_of(Slot::of(b"t"));
    let foreign = tags(&ring, Partition((own.0 + 1) % 8)).next().unwrap();
    let too_many = (0..10_001).map(|number| put(&format!("{number}{{t}}"), 1));
    for (ops, cause) in [
        (vec![put("t", 1), Op::Fail], "failed"),
        (vec![put("t", 1), put(&foreign, 1)], "in another partition"),
        (vec![put(&"{t}".repeat(2_000), 1)], "the key is too large"),
        (too_many.collect(), "more than 10000 keys"),
    ] {
        let error = call(&mut ring, "a", &ops).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let (place, junk) = ((NOTES, Slot::of(b"t")), Command::Custom("junk".into()));
    let (answer, _) = ring.ask("a", place, junk, "t".into());
    assert!(format!("{answer:?}").contains("cannot decode the command"));
    assert_eq!(["a", "b", "c"].map(|node| stored(&ring, node, "t")), [0; 3]);
}

#[test]
fn scan_returns_each_matching_key_once_and_sees_pending_writes() {
    let mut ring = cluster(&["a"], 1, SETTINGS);
    let partition = ring.ring.partition_of(Slot::of(b"t"));
    let tags: Vec<String> = tags(&ring, partition).take(12).collect();
    let keys = |words: &[&str]| -> Vec<String> {
        let of = |tag: &String| Vec::from_iter(words.iter().map(|word| format!("{word}{tag}")));
        tags.iter().flat_map(of).collect()
    };
    let all = keys(&["", "a", "ab", "abc", "abd", "ac", "b", "gone"]);
    call(
        &mut ring,
        "a",
        &Vec::from_iter(all.iter().map(|it| put(it, 1))),
    )
    .unwrap();
    let deletes = keys(&["gone"]).into_iter().map(Op::Delete);
    call(&mut ring, "a", &Vec::from_iter(deletes)).unwrap();
    let mut model: BTreeMap<String, u32> = all.into_iter().map(|key| (key, 1)).collect();
    model.retain(|key, _| !key.starts_with("gone"));

    let prefixes = ["", "a", "ab", "g", "zz", &tags[3]].into_iter();
    for (round, (prefix, limit)) in (2..).zip(prefixes.flat_map(|it| [(it, 1), (it, 5), (it, 999)]))
    {
        let tag = &tags[round as usize % tags.len()];
        let (added, removed) = (format!("ab{round}{tag}"), format!("abc{tag}"));
        model.insert(added.clone(), round);
        model.remove(&removed);
        let scan = Op::Scan(prefix.to_owned(), limit);
        let ops = [put(&added, round), Op::Delete(removed), scan];
        let pages = call(&mut ring, "a", &ops).unwrap();
        assert!(pages.iter().all(|page| page.len() <= limit));
        let mut expected = Vec::from_iter(model.clone());
        expected.retain(|(key, _)| key.starts_with(prefix));
        expected.sort_by_key(|(key, _)| Slot::of(key.as_bytes()));
        assert_eq!(pages.concat(), expected, "'{prefix}' in pages of {limit}");
    }
}

#[test]
fn prefix_scan_skips_other_keys_and_pages_are_bounded() {
    let mut ring = cluster(&["a"], 1, SETTINGS);
    for word in ["a", "z"] {
        let ops = (0..9_000).map(|number| put(&format!("{word}{number}{{t}}"), 1));
        call(&mut ring, "a", &Vec::from_iter(ops)).unwrap();
    }
    call(&mut ring, "a", &[put("m{t}", 1)]).unwrap();
    let mut page_sizes = |prefix: &str| -> Vec<usize> {
        let pages = call(&mut ring, "a", &[Op::Scan(prefix.to_owned(), usize::MAX)]);
        pages.unwrap().iter().map(Vec::len).collect()
    };
    assert_eq!(page_sizes("m"), [1]);
    assert_eq!(page_sizes("z"), [4_096, 4_096, 808]);
}

#[test]
fn call_waits_for_w_of_the_first_n_owners() {
    let scope = |n, w| CallScope { n, w, each: None };
    for (scope, is_acknowledged, counts) in [
        (scope(None, None), false, [1, 1, 0]),
        (scope(None, Some(3)), false, [1, 1, 0]),
        (scope(None, Some(2)), true, [1, 1, 0]),
        (scope(Some(2), None), true, [1, 1, 0]),
        (scope(Some(1), None), true, [1, 0, 0]),
    ] {
        let ring = three();
        let owners = ring.ring.row(ring.ring.partition_of(Slot::of(b"t")));
        begin(&ring, &owners[0], "t", &[put("t", 1)], scope);
        let reply = deliver(&ring, |to, _| to != owners[2].as_str());
        assert_eq!(reply.is_some(), is_acknowledged, "{scope:?}");
        let stored = [0, 1, 2].map(|at| stored(&ring, owners[at].as_str(), "t"));
        assert_eq!(stored, counts, "{scope:?}");
    }
}

#[test]
fn source_and_target_of_a_handoff_count_as_one_replica() {
    let mut ring = three();
    let (source, tag) = begin_join(&mut ring);
    let scope = CallScope {
        w: Some(2),
        ..CallScope::default()
    };
    // The batch of an executor would delay the handoff instead.
    let call = VnodeRequest::CallWith {
        key: tag.clone().into(),
        command: pack(&[put(&tag, 1)]),
        scope,
        extras: CallExtras {
            id: None,
            is_sloppy: true,
            revision: 0,
        },
    };
    send(&ring, &source, &tag, &call);
    // The write is replicated to no node but the target.
    let passes = |to: &str, message: &Message| match message {
        Message::Command { body, .. } => to == "d" || *body == pack(&VnodeRequest::Mark),
        _ => true,
    };
    for _ in 0..100 {
        ring.tick();
        assert_eq!(deliver(&ring, passes), None);
        ring.complete_ready();
    }
    let partition = ring.ring.partition_of(Slot::of(tag.as_bytes()));
    assert!(!ring.ring.owns(&source, partition));
}

#[test]
fn delayed_execution_on_one_owner_does_not_overwrite_a_later_call() {
    let mut ring = three();
    let mut execute = |ms: u64, value| {
        let (time, boot, seq) = (ms << 16, 1, 0);
        let scope = CallScope {
            each: Some(Timestamp { time, boot, seq }),
            ..CallScope::default()
        };
        ask(&mut ring, "a", request("t", &[put("t", value)], scope)).unwrap();
    };
    execute(u64::from(u32::MAX), 2);
    execute(1, 1);
    assert_eq!(stored(&ring, "b", "t"), 0, "nothing is replicated");
    let get = || Op::Get("t".to_owned());
    assert_eq!(call(&mut ring, "a", &[get()]).unwrap()[0][0].1, 2);
    // An ordinary call supersedes the stored version, although its clock is far behind.
    call(&mut ring, "a", &[put("t", 3)]).unwrap();
    assert_eq!(call(&mut ring, "a", &[get()]).unwrap()[0][0].1, 3);
}

#[test]
fn coverage_page_merges_the_entries_of_other_replicas() {
    let mut ring = three();
    let old = ["1{t}", "2{t}", "4{t}", "5{t}"].map(|key| put(key, 1));
    call(&mut ring, "a", &old).unwrap();
    ring.host("a").set_liveness(&"c".into(), false);
    let ops = [Op::Delete("1{t}".into()), put("2{t}", 2), put("3{t}", 2)];
    call(&mut ring, "a", &ops).unwrap();

    let (mut from, mut pages) = (Cursor::start_of(Slot::of(b"t").0), Pages::new());
    for _ in 0..2 {
        let (prefix, limit) = (Bytes::new(), 3);
        let range = PageRange {
            prefix,
            from,
            limit,
        };
        let read = ask(&mut ring, "a", VnodeRequest::Read(range.clone())).unwrap();
        let cover = VnodeRequest::Cover {
            range,
            query: pack(&()),
            others: vec![unpack::<EntryPage>(&read).unwrap()],
        };
        let page: ResultPage = unpack(&ask(&mut ring, "c", cover).unwrap()).unwrap();
        pages.push(page.items.iter().map(|it| unpack(it).unwrap()).collect());
        from = page.next;
    }
    let entry = |key: &str, value| (key.to_owned(), value);
    let first = [entry("2{t}", 2), entry("3{t}", 2)];
    assert_eq!(pages, [first, [entry("4{t}", 1), entry("5{t}", 1)]]);
    assert!(from.offset.is_empty(), "the partition is exhausted");
}

#[test]
fn tombstones_are_reaped() {
    let settings = Settings {
        delete_grace_ms: 1_000,
        void_after_ms: 1_000,
        ..SETTINGS
    };
    let mut ring = cluster(&["a", "b", "c"], 3, settings);
    call(&mut ring, "a", &[put("x{t}", 1), put("y{t}", 1)]).unwrap();
    call(&mut ring, "b", &[Op::Delete("x{t}".into())]).unwrap();
    for node in ["a", "b", "c"] {
        assert_eq!(stored(&ring, node, "t"), 2);
        ring.host(node).set_clock_agreement(true);
    }
    ring.pass(30_000);
    assert_eq!(["a", "b", "c"].map(|node| stored(&ring, node, "t")), [1; 3]);
}

#[test]
fn handler_is_started_exactly_while_its_partition_is_owned() {
    let take = |event: &str| -> Vec<u16> {
        let take = |events: &mut Vec<(&str, Partition)>| {
            let taken = events.extract_if(.., |(name, _)| *name == event);
            taken.map(|(_, partition)| partition.0).collect()
        };
        let mut partitions: Vec<u16> = EVENTS.with_borrow_mut(take);
        partitions.sort_unstable();
        partitions
    };
    let mut ring = cluster(&["a"], 1, SETTINGS);
    assert_eq!(take("start"), Vec::from_iter(0..8), "at the first boot");
    ring.restart("a");
    assert_eq!(take("start"), Vec::from_iter(0..8), "after a restart");
    ring.adopt(resized(&ring.ring, 16));
    ring.pass(500);
    assert_eq!(take("stop"), Vec::from_iter(0..8), "in a resize");
    assert_eq!(take("start"), Vec::from_iter(0..16), "in a resize");

    ring.join("b");
    let moved = ring.ring.partitions.partitions();
    let moved = moved.filter(|partition| ring.ring.owns(&"b".into(), *partition));
    let moved: Vec<u16> = moved.map(|partition| partition.0).collect();
    assert_eq!(moved.len(), 8);
    let starting = BTreeSet::from_iter(take("handoff_starting"));
    assert_eq!(Vec::from_iter(starting), moved);
    for event in ["handoff_finished", "stop", "start"] {
        assert_eq!(take(event), moved, "{event}");
    }

    take("handoff_cancelled");
    begin_join(&mut ring);
    ring.tick();
    let mut cancelled = cancel(&ring.ring);
    cancelled.epoch.0 += 1;
    ring.adopt(cancelled);
    let starting = take("handoff_starting");
    assert!(!starting.is_empty());
    assert_eq!(take("handoff_cancelled"), starting);
    assert_eq!((take("start"), take("stop")), (vec![], vec![]));
}
