//! Tests the executor, the output gate, activation, timers, messages, receipts and futures.

mod cut_link;
mod dead_letters;
mod deployments;
mod flow_control;
mod memory;
mod operator;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rkv_messages::message::{Answer, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_messages::service::{
    ALREADY_APPLIED, CallExtras, CallId, CallScope, VnodeRequest, pack, unpack,
};
use rkv_ring::{NodeName, Partition, Ring, Slot};
use rkv_storage::DiskFault;
use rkv_vnode::router::Route;
use rkv_vnode::test_ring::{InFlightMessage, SETTINGS, Services, TestRing};
use rkv_vnode::{Entries, Fault, Handler, HandlerError, HandlerService, Settings};
use serde::{Deserialize, Serialize};

use crate::hosts::resize::resized;

const COUNTERS: ServiceId = ServiceId(9);
const KEY: &str = "k";

thread_local! {
    static IS_BROKEN: Cell<bool> = const { Cell::new(false) };
    /// Whether the nodes that start from now on run the service.
    static IS_DEPLOYED: Cell<bool> = const { Cell::new(true) };
    /// Called by [`Op::Abort`].
    static ON_ABORT: Cell<fn(&NodeName)> = const { Cell::new(|_| ()) };
    static FUTURES_RUN: Cell<u32> = const { Cell::new(0) };
}

#[derive(Clone, Serialize, Deserialize)]
enum Op {
    Add(u64),
    Schedule(u64, Vec<Op>),
    /// Sets this many timers for the next day.
    ScheduleMany(String, u32),
    /// Makes its command large.
    Padding(bytes::Bytes),
    /// Stands for an abort of the process, which the test completes.
    Abort,
    Cancel,
    Send(String, Vec<Op>),
    /// Sends a command of another handler to this service.
    Misaddress(String),
    Spawn,
    Defer,
    Discard,
    Reject,
    PanicIfBroken,
    /// Replies with the sum that `activate` has cached, and that commands have updated.
    CachedSum,
    /// Replies with the number of entries that a scan returns.
    Scan,
}
use Op::*;

/// Executes a list of operations, and replies with the counter of the key.
#[derive(Default)]
struct Counters {
    sum: u64,
}

impl Handler for Counters {
    type Value = u64;
    type Command = Vec<Op>;
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn activate(&mut self, entries: &Entries<'_, u64>) -> Result<(), HandlerError> {
        self.sum = entries
            .scan("", None, 1_000)?
            .entries
            .iter()
            .map(|(_, count)| count)
            .sum();
        Ok(())
    }

    fn runs_on_fallbacks() -> bool {
        true
    }

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        ops: Vec<Op>,
    ) -> Result<u64, HandlerError> {
        let key = entries.key();
        for op in ops {
            match op {
                Add(amount) => {
                    self.sum += amount;
                    entries.put(key, &(entries.get(key)?.unwrap_or(0) + amount))?;
                }
                Schedule(ms, ops) => {
                    entries.schedule::<Self>("t", Duration::from_millis(ms), &ops)?
                }
                ScheduleMany(prefix, count) => (0..count).try_for_each(|number| {
                    let name = format!("{prefix}/{number}");
                    entries.schedule::<Self>(&name, Duration::from_secs(86_400), &vec![])
                })?,
                Padding(_) => {}
                Abort => {
                    ON_ABORT.get()(entries.node());
                    return Err(HandlerError::Busy("aborted".to_owned()));
                }
                Cancel => entries.cancel("t")?,
                Send(to, ops) => entries.send::<Self>("counters", to, &ops)?,
                Misaddress(service) => entries.send::<Other>(&service, KEY, &true)?,
                Spawn => entries.spawn(async { FUTURES_RUN.set(FUTURES_RUN.get() + 1) })?,
                Defer => return entries.defer::<Self>(async { Ok(42) }),
                Discard => entries.discard(),
                Reject => return Err("rejected".into()),
                PanicIfBroken => assert!(!IS_BROKEN.get(), "broken"),
                CachedSum => return Ok(self.sum),
                Scan => return Ok(entries.scan("", None, 1_000)?.entries.len() as u64),
            }
        }
        Ok(entries.get(key)?.unwrap_or(0))
    }
}

struct Other;

impl Handler for Other {
    type Value = ();
    type Command = bool;
    type Reply = ();
    type Query = ();
    type Item = ();

    fn handle_command(&mut self, _: &mut Entries<'_, ()>, _: bool) -> Result<(), HandlerError> {
        Ok(())
    }
}

struct Cluster {
    ring: TestRing,
    /// The owners of [`KEY`] at the start.
    owners: [NodeName; 3],
    requests: Cell<u64>,
}

fn request(key: &str, ops: &[Op], extras: CallExtras) -> VnodeRequest {
    VnodeRequest::CallWith {
        key: key.to_owned().into(),
        command: pack(&ops),
        scope: CallScope::default(),
        extras,
    }
}

fn decoded(reply: Answer) -> Result<u64, String> {
    match reply {
        Answer::Custom(reply) => Ok(unpack(&reply).unwrap()),
        Answer::Failed { text, .. } => Err(text),
        other => Err(format!("{other:?}")),
    }
}

const SLOPPY: CallExtras = CallExtras {
    id: None,
    is_sloppy: true,
    revision: 0,
};

impl Cluster {
    fn of(nodes: &[&str]) -> Cluster {
        Cluster::with_fault(nodes, Fault::None)
    }

    fn with_fault(nodes: &[&str], fault: Fault) -> Cluster {
        let services = || -> Services {
            let service = HandlerService::new(COUNTERS, "counters", |_| Counters::default());
            match IS_DEPLOYED.get() {
                true => vec![Arc::new(service)],
                false => vec![Arc::new(HandlerService::new(
                    ServiceId(10),
                    "other",
                    |_| Other,
                ))],
            }
        };
        let mut ring = TestRing::found("a", 3, Settings { fault, ..SETTINGS }, services);
        nodes.iter().for_each(|node| ring.join(node));
        ring.pass(2_000);
        let row = ring
            .ring
            .row(ring.ring.partition_of(Slot::of(KEY.as_bytes())));
        Cluster {
            owners: row.clone().try_into().unwrap(),
            ring,
            requests: Cell::new(1 << 20),
        }
    }

    fn three() -> Cluster {
        Cluster::of(&["a", "b", "c"])
    }

    fn call_with(&mut self, key: &str, ops: &[Op], extras: CallExtras) -> Result<u64, String> {
        let (command, body) = request(key, ops, extras).to_command();
        let destination = (COUNTERS, Slot::of(key.as_bytes()));
        decoded(
            self.ring
                .ask(self.owners[0].as_str(), destination, command, body)
                .0,
        )
    }

    fn call(&mut self, ops: &[Op]) -> Result<u64, String> {
        self.call_with(KEY, ops, CallExtras::default())
    }

    /// Starts a call on an owner. Returns its ID, or its reply if that is immediate.
    fn begin(&self, owner: usize, ops: &[Op]) -> Result<RequestId, Answer> {
        self.send(owner, &request(KEY, ops, CallExtras::default()))
    }

    /// Like [`Cluster::begin`], for any request to the partition of [`KEY`].
    fn send(&self, owner: usize, request: &VnodeRequest) -> Result<RequestId, Answer> {
        let id = RequestId(self.requests.replace(self.requests.get() + 1));
        let route = Route {
            id,
            service: COUNTERS,
            slot: Slot::of(KEY.as_bytes()),
            ring: self.ring.ring.id(),
            role: Role::Owner,
            within_ms: 2_000,
        };
        let (command, body) = request.to_command();
        let host = self.ring.host(self.owners[owner].as_str());
        host.ask_here(route, command, body)
            .map_or(Ok(id), |(reply, _)| Err(reply))
    }

    fn reply(&self, id: RequestId) -> Option<Result<u64, String>> {
        self.ring.reply_to(id).map(decoded)
    }

    /// Delivers all messages except the batches of single entries, and returns those.
    fn withhold_batches(&self) -> Vec<InFlightMessage> {
        let mut batches = Vec::new();
        while let Some(message) = self.ring.next() {
            match &message.2 {
                Message::Command { command, .. } if !VnodeRequest::is_carried_by(command) => {
                    batches.push(message)
                }
                _ => self.ring.arrive(message),
            }
        }
        batches
    }

    fn executors(&self) -> [bool; 3] {
        let vnode_id = VnodeId {
            service: COUNTERS,
            partition: self.ring.ring.partition_of(Slot::of(KEY.as_bytes())),
        };
        let hosts = self
            .owners
            .each_ref()
            .map(|node| self.ring.host(node.as_str()));
        hosts.map(|host| {
            host.inspect(vnode_id, |_, actor| actor.is_executor())
                .unwrap()
        })
    }

    /// Has an owner and all other nodes consider each other up or down.
    fn connect(&self, owner: usize, is_up: bool) {
        let owner = &self.owners[owner];
        for node in self.ring.ring.members.keys().filter(|node| *node != owner) {
            self.ring.host(node.as_str()).set_liveness(owner, is_up);
            self.ring.host(owner.as_str()).set_liveness(node, is_up);
        }
    }

    fn partition_of(&self, key: &str) -> Partition {
        self.ring.ring.partition_of(Slot::of(key.as_bytes()))
    }

    /// Returns a key that shares its partition with none of `keys`.
    fn key_apart_from(&self, keys: &[&str]) -> String {
        let is_apart = |key: &String| {
            keys.iter()
                .all(|other| self.partition_of(other) != self.partition_of(key))
        };
        (0..)
            .map(|number| format!("key{number}"))
            .find(is_apart)
            .unwrap()
    }

    fn call_key(&mut self, key: &str, ops: &[Op]) -> Result<u64, String> {
        self.call_with(key, ops, CallExtras::default())
    }

    fn alarms(&self) -> Vec<String> {
        let alarms = self.ring.host(self.owners[0].as_str()).alarms().active();
        alarms.into_iter().map(|alarm| alarm.what).collect()
    }
}

#[test]
fn reads_errors_and_futures_wait_until_a_majority_has_the_earlier_write() {
    let cluster = Cluster::three();
    let ids = [&[Add(1)], &[Spawn], &[Reject]].map(|ops| cluster.begin(0, ops).unwrap());
    let batches = cluster.withhold_batches();
    cluster.ring.tick();
    assert_eq!(ids.map(|id| cluster.reply(id)), [None, None, None]);
    assert_eq!(FUTURES_RUN.get(), 0);
    cluster.ring.arrive(batches[0].clone());
    cluster.ring.pass(100);
    assert_eq!(cluster.reply(ids[1]), Some(Ok(1)));
    assert_eq!(cluster.reply(ids[2]), Some(Err("rejected".to_owned())));
    assert_eq!(FUTURES_RUN.get(), 1);
}

#[test]
fn isolated_owner_serves_no_read() {
    let mut cluster = Cluster::three();
    cluster.call(&[Add(1)]).unwrap();
    cluster.ring.pass(500);
    cluster.begin(0, &[Add(1)]).unwrap();
    cluster.withhold_batches();
    (0..3).for_each(|owner| cluster.connect(owner, false));
    for _ in 0..120 {
        cluster.ring.tick();
        while cluster.ring.next().is_some() {}
    }
    assert_eq!(cluster.begin(0, &[]), Err(Answer::Busy));
    assert_eq!(cluster.begin(1, &[CachedSum]), Err(Answer::Busy));
}

#[test]
fn successor_executes_only_after_the_batches_of_a_stopping_executor() {
    let cluster = Cluster::three();
    let stopping = cluster.ring.host(cluster.owners[0].as_str());
    let first = cluster.begin(0, &[Add(1)]).unwrap();
    let batches = cluster.withhold_batches();
    stopping.resign();
    let second = cluster.begin(1, &[Add(1)]).unwrap();
    cluster.withhold_batches();
    assert_eq!(cluster.executors(), [false; 3]);
    assert!(!stopping.has_resigned());
    batches
        .into_iter()
        .for_each(|batch| cluster.ring.arrive(batch));
    cluster.ring.pass(100);
    assert_eq!(
        [first, second].map(|id| cluster.reply(id)),
        [Some(Ok(1)), Some(Ok(2))]
    );
    assert!(stopping.has_resigned());
}

#[test]
fn suspicion_by_one_owner_creates_no_second_executor() {
    let cluster = Cluster::three();
    let second = cluster.ring.host(cluster.owners[1].as_str());
    second.set_liveness(&cluster.owners[0], false);
    for _ in 0..100 {
        cluster.ring.pass(100);
        assert_eq!(cluster.executors(), [true, false, false]);
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "injects a bug")]
fn second_executor_resigns_only_if_it_asks_the_owner_that_it_skipped() {
    for (fault, executors) in [
        (Fault::None, [true, false, false]),
        (Fault::SkippedOwnerNotAsked, [true, true, false]),
    ] {
        let cluster = Cluster::with_fault(&["a", "b", "c"], fault);
        assert_eq!(cluster.executors(), [true, false, false], "{fault:?}");
        // The first owner notices nothing, so it has no reason to claim again.
        let others = [1, 2].map(|owner| cluster.ring.host(cluster.owners[owner].as_str()));
        others
            .iter()
            .for_each(|host| host.set_liveness(&cluster.owners[0], false));
        cluster.ring.pass(5_000);
        assert_eq!(cluster.executors(), [true, true, false], "{fault:?}");
        others
            .iter()
            .for_each(|host| host.set_liveness(&cluster.owners[0], true));
        cluster.ring.pass(10_000);
        assert_eq!(cluster.executors(), executors, "{fault:?}");
    }
}

#[test]
fn executor_with_a_full_disk_gives_way_unless_all_disks_are_full() {
    for (full_disks, executors) in [(1, [false, true, false]), (3, [true, false, false])] {
        let mut cluster = Cluster::three();
        for owner in &cluster.owners[..full_disks] {
            cluster
                .ring
                .faults(owner.as_str())
                .set(Some(DiskFault::Full));
        }
        cluster.ring.pass(1_500);
        assert_eq!(cluster.executors(), executors);
        assert_eq!(cluster.call(&[]), Ok(0));
        assert_eq!(cluster.call(&[Add(1)]).is_ok(), full_disks == 1);
    }
}

#[test]
fn timer_follows_the_executor_and_the_cache_is_reloaded_on_its_return() {
    let mut cluster = Cluster::three();
    cluster
        .call(&[Add(1), Schedule(1_000, vec![Add(10)])])
        .unwrap();
    cluster.connect(0, false);
    cluster.ring.pass(2_000);
    assert_eq!(cluster.executors(), [false, true, false]);
    cluster.connect(0, true);
    cluster.ring.pass(3_000);
    assert_eq!(cluster.executors(), [true, false, false]);
    assert_eq!(cluster.call(&[CachedSum]), Ok(11));
    cluster.call(&[Add(5), Reject]).unwrap_err();
    assert_eq!(cluster.call(&[CachedSum]), Ok(11));
}

#[test]
fn timer_is_replaced_cancelled_and_hidden_from_scans() {
    let mut cluster = Cluster::three();
    assert_eq!(cluster.call(&[Schedule(500, vec![Add(100)]), Scan]), Ok(0));
    let repeating = vec![Add(1), Schedule(3_000, vec![Add(10)])];
    assert_eq!(cluster.call(&[Schedule(3_000, repeating), Scan]), Ok(0));
    cluster.ring.pass(2_800);
    assert_eq!(cluster.call(&[]), Ok(0));
    cluster.ring.pass(200);
    assert_eq!(cluster.call(&[Cancel]), Ok(1));
    cluster.ring.pass(5_000);
    assert_eq!(cluster.call(&[]), Ok(1));
}

#[test]
fn timers_and_messages_survive_restarts_and_resizes_and_apply_once() {
    let mut cluster = Cluster::three();
    let fan_out = vec![Send("total".into(), vec![Add(1)]); 200];
    cluster.call(&[Schedule(4_000, fan_out)]).unwrap();
    for node in ["a", "b", "c"] {
        cluster.ring.restart(node);
    }
    cluster.ring.pass(4_100);
    cluster.ring.adopt(resized(&cluster.ring.ring, 16));
    cluster.ring.pass(8_000);
    assert_eq!(
        cluster.call_with("total", &[], CallExtras::default()),
        Ok(200)
    );
    let scheduled =
        ["a", "b", "c"].map(|node| cluster.ring.host(node).service_metrics()[0].scheduled);
    assert_eq!(scheduled, [0; 3]);
}

#[test]
fn rejection_of_a_timer_or_message_is_final_and_a_panic_is_retried_with_an_alarm() {
    for later in [|ops| Schedule(0, ops), |ops| Send(KEY.into(), ops)] {
        let mut cluster = Cluster::three();
        cluster.call(&[later(vec![Add(100), Reject])]).unwrap();
        cluster.ring.pass(6_000);
        assert_eq!(cluster.alarms(), [""; 0]);
        IS_BROKEN.set(true);
        cluster.call(&[later(vec![Add(1), PanicIfBroken])]).unwrap();
        cluster.ring.pass(6_000);
        assert!(cluster.alarms()[0].starts_with("service 'counters'"));
        IS_BROKEN.set(false);
        cluster.ring.pass(25_000);
        assert_eq!(cluster.call(&[]), Ok(1));
        assert_eq!(cluster.alarms(), [""; 0]);
    }
}

#[test]
fn repeated_request_returns_its_first_reply() {
    let mut cluster = Cluster::three();
    let mut call = |id, ops: &[Op]| {
        let id = Some(CallId::Request(u128::MAX - id));
        cluster.call_with(
            KEY,
            ops,
            CallExtras {
                id,
                ..CallExtras::default()
            },
        )
    };
    assert_eq!(
        [1, 2, 1].map(|id| call(id, &[Add(1)])),
        [Ok(1), Ok(2), Ok(1)]
    );
    assert_eq!(call(3, &[Add(1), Discard]), Ok(2));
    assert_eq!(call(4, &[Add(1), Defer]), Ok(42));
    assert_eq!(call(4, &[Add(1), Defer]), Err(ALREADY_APPLIED.to_owned()));
    assert_eq!([3, 5].map(|id| call(id, &[])), [Ok(2), Ok(3)]);
}

#[test]
fn timer_that_two_owners_run_sends_its_message_once() {
    let mut cluster = Cluster::three();
    cluster
        .call(&[Schedule(300, vec![Send("total".into(), vec![Add(1)])])])
        .unwrap();
    let mut lost_batches = 0;
    while lost_batches == 0 {
        cluster.ring.tick();
        while let Some(message) = cluster.ring.next() {
            match message.2.body().and_then(|body| unpack(body)) {
                Some(VnodeRequest::Merge(_)) => lost_batches += 1,
                _ => cluster.ring.arrive(message),
            }
        }
    }
    cluster.ring.restart(cluster.owners[0].as_str());
    cluster.connect(0, false);
    cluster.ring.pass(3_000);
    cluster.connect(0, true);
    cluster.ring.pass(5_000);
    assert_eq!(
        cluster.call_with("total", &[], CallExtras::default()),
        Ok(1)
    );
}

#[test]
fn limits_and_missing_preconditions_are_named() {
    let mut cluster = Cluster::three();
    let error = cluster.call(&vec![Spawn; 1_025]).unwrap_err();
    assert!(
        error.contains("busy: the partition has too many"),
        "{error}"
    );
    let error = cluster.call_with(KEY, &[Cancel], SLOPPY).unwrap_err();
    assert!(error.contains("is sloppy"), "{error}");
    for (service, cause) in [
        ("typo", "no member runs"),
        ("counters", "cannot decode the message"),
    ] {
        let error = cluster.call(&[Misaddress(service.into())]).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let mut older = Ring::clone(&cluster.ring.ring);
    older.timestamp_order = false;
    older.epoch.0 += 1;
    cluster.ring.adopt(older);
    let error = cluster.call(&[Schedule(0, vec![])]).unwrap_err();
    assert!(error.contains("rkv cluster upgrade"), "{error}");
}

#[test]
fn fallbacks_store_and_execute_sloppy_calls_and_hand_their_writes_back() {
    let mut cluster = Cluster::of(&["a", "b", "c", "d", "e"]);
    (1..3).for_each(|owner| cluster.connect(owner, false));
    assert_eq!(cluster.call(&[Add(1)]), Err("Busy".to_owned()));
    assert_eq!(cluster.call_with(KEY, &[Add(1)], SLOPPY), Ok(1));

    cluster.connect(0, false);
    let mut members = cluster.ring.ring.members.keys();
    let fallback = members
        .find(|node| !cluster.owners.contains(node))
        .unwrap()
        .clone();
    let (command, body) = request(KEY, &[Add(1), CachedSum], SLOPPY).to_command();
    let destination = (COUNTERS, Slot::of(KEY.as_bytes()));
    let (reply, _) = cluster.ring.ask_as(
        Role::Fallback,
        fallback.as_str(),
        destination,
        command,
        body,
    );
    assert_eq!(decoded(reply), Ok(2));

    (0..3).for_each(|owner| cluster.connect(owner, true));
    cluster.ring.pass(3_000);
    assert_eq!(cluster.call(&[]), Ok(2));
    assert!(
        cluster
            .ring
            .host(fallback.as_str())
            .report()
            .hints
            .is_empty()
    );
}

#[test]
fn restarted_owner_does_not_wait_for_the_hints_of_one_that_is_down() {
    let mut cluster = Cluster::of(&["a", "b", "c", "d", "e"]);
    (1..3).for_each(|owner| cluster.connect(owner, false));
    assert_eq!(cluster.call_with(KEY, &[Add(1)], SLOPPY), Ok(1));

    cluster.ring.restart(cluster.owners[1].as_str());
    cluster.connect(2, false);
    cluster.ring.pass(5_000);
    assert!(!cluster.ring.host(cluster.owners[1].as_str()).catches_up());
    assert_eq!(cluster.call(&[Add(1)]), Ok(2));
}

#[test]
fn restarted_owner_catches_up_over_links_that_are_slower_than_its_polls() {
    let mut ring = Cluster::three().ring;
    ring.restart("a");
    for _ in 0..200 {
        let sent = Vec::from_iter(std::iter::from_fn(|| ring.next()));
        (0..5).for_each(|_| ring.tick());
        sent.into_iter().for_each(|message| ring.arrive(message));
    }
    assert!(!ring.host("a").catches_up());
}

#[test]
fn timers_are_neither_set_nor_run_by_a_disputed_clock() {
    let mut cluster = Cluster::three();
    assert_eq!(cluster.call(&[Schedule(1_000, vec![Add(1)])]), Ok(0));
    cluster.ring.dispute_clocks(&cluster.owners);
    cluster.ring.pass(3_000);
    let error = cluster.call(&[Schedule(0, Vec::new())]).unwrap_err();
    assert!(error.contains("clock differs"), "{error}");
    assert_eq!(cluster.call(&[]), Ok(0));

    cluster.ring.dispute_clocks(&cluster.owners[..1]);
    cluster.ring.pass(3_000);
    assert_eq!(cluster.executors(), [false, true, false]);
    assert_eq!(cluster.call(&[]), Ok(1));
}
