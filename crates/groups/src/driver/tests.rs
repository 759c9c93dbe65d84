use std::sync::mpsc::channel;
use std::time::Instant;

use rkv_raft::Options;
use rkv_resp::Protocol;
use rkv_ring::slot::SLOTS;
use rkv_storage::Faults;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_types::Limits;

use super::*;
use crate::event::tests::view_of;
use crate::groups::Identity;
use crate::machine::Machines;
use crate::request::{Replies, Request};

/// The environment of a single node.
struct NoPeers(Instant);

impl Environment for NoPeers {
    fn now_ms(&self) -> u64 {
        1 + self.0.elapsed().as_millis() as u64
    }
    fn send(&self, _: &NodeName, _: GroupMessage, _: Bytes) {}
    fn run(&self, _: SideEffect) {}
    fn notify(&self, _: &str, _: &[KeyEvent]) {}
    fn begin(&self, _: String, _: u32, _: Option<u32>, _: StoreId) {}
    fn shards(&self, _: String, _: ShardChange) {}
}

/// Starts the groups of a single in-memory node.
fn alone() -> Driver {
    alone_with(Machines::default())
}

/// Like [`alone`], with an additional keyspace for each state machine.
pub(super) fn alone_with(machines: Machines) -> Driver {
    let store: Arc<dyn Store> = Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
    let identity = Identity {
        node: "a".into(),
        life: "a".into(),
        boot: 1,
        seed: 1,
        may_lack: false,
    };
    let (options, limits) = (Options::default(), Limits::default());
    let groups = Groups::open_with(
        machines.clone(),
        &identity,
        store.clone(),
        options,
        limits,
        0,
    );
    let groups = groups.unwrap();
    let mut view = view_of(&[(
        0,
        SLOTS,
        rkv_raft::GroupId {
            cluster: rkv_ring::ClusterId(1),
            number: 1 << 32,
            generation: 1,
        },
    )]);
    view.others.clear();
    view.groups[0].founder = Some(("a".into(), groups.store()));
    view.groups[0].row = vec!["a".into()];
    for (name, number) in machines.names().zip(2..) {
        let mut listed = view.groups[0].clone();
        (listed.keyspace, listed.group.number) = (name.to_owned(), number << 32);
        view.highest = listed.group.number;
        view.keyspaces.insert(listed.group.number);
        view.groups.push(listed);
    }
    let carrier = Driver::start(groups, store, NoPeers(Instant::now())).unwrap();
    carrier.clock(Some(1_700_000_000_000));
    carrier.sees(view);
    carrier
}

#[test]
fn each_request_executes_once_inline_or_on_the_driver_thread() {
    const THREADS: u64 = 8;
    const EACH: u64 = 200;
    let carrier = &alone();
    let increment = |turn: u64| {
        let (told, heard) = channel();
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![["incr", "a"].map(Bytes::from).to_vec()],
            waits_ms: None,
        };
        let done = Box::new(move |result| drop(told.send(result)));
        let (_, hand) = carrier.ask_and_help("strong", request.into(), u64::MAX, done);
        // Every third guard is dropped, which leaves the work to the driver thread.
        if let Some(hand) = hand.filter(|_| !turn.is_multiple_of(3)) {
            hand.help();
        }
        let reply = heard.recv_timeout(Duration::from_secs(30)).unwrap();
        Replies::decode(reply.unwrap()).unwrap().0.remove(0)
    };
    increment(0);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| (0..EACH).for_each(|turn| drop(increment(turn))));
        }
    });
    assert!(carrier.shared.allows_inline.load(Ordering::Relaxed));
    assert_eq!(increment(0), format!(":{}\r\n", THREADS * EACH + 2));
    carrier.close();
}

#[test]
fn requests_from_one_thread_share_an_inline_guard() {
    let carrier = &alone();
    let ask = |told: std::sync::mpsc::Sender<()>| {
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![["get", "a"].map(Bytes::from).to_vec()],
            waits_ms: None,
        };
        let done = Box::new(move |_| {
            let _ = told.send(());
        });
        let (_, hand) = carrier.ask_and_help("strong", request.into(), u64::MAX, done);
        hand
    };
    let (told, heard) = channel();
    let long = Duration::from_secs(30);
    // Inline execution is enabled only after the driver thread has run.
    while !carrier.shared.allows_inline.load(Ordering::Relaxed) {
        std::thread::yield_now();
    }
    let hand = ask(told.clone());
    assert!(ask(told).is_none());
    hand.unwrap().help();
    heard.recv_timeout(long).unwrap();
    heard.recv_timeout(long).unwrap();
    carrier.close();
}

/// Runs a script and returns its RESP reply.
fn eval(carrier: &Driver, script: &str) -> String {
    ask(carrier, &["eval", script, "1", "a"])
}

/// Runs a command inline and returns its reply.
pub(super) fn ask(carrier: &Driver, args: &[&str]) -> String {
    let (told, heard) = channel();
    let args = args.iter();
    let args = args.map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![args.collect()],
        waits_ms: None,
    };
    let done = Box::new(move |result| drop(told.send(result)));
    if let (_, Some(hand)) = carrier.ask_and_help("strong", request.into(), u64::MAX, done) {
        hand.help();
    }
    let reply = heard.recv_timeout(Duration::from_secs(60)).unwrap();
    let reply = Replies::decode(reply.unwrap()).unwrap().0.remove(0);
    String::from_utf8_lossy(&reply).into_owned()
}

#[test]
fn scripts_take_effect_once_however_long_they_run() {
    let carrier = &alone();
    let count = "return redis.call('incr', KEYS[1])";
    assert_eq!(eval(carrier, count), ":1\r\n");
    let long =
        "redis.call('incr', KEYS[1]) local n = 0 for i = 1, 200000 do n = n + 1 end return n";
    for _ in 0..2 {
        assert_eq!(eval(carrier, long), ":200000\r\n");
    }
    assert_eq!(eval(carrier, count), ":4\r\n");
    let keys = "redis.call('incr', KEYS[1]) return #redis.call('keys', '*')";
    assert_eq!(eval(carrier, keys), ":1\r\n");
    let caught =
        "redis.call('incr', KEYS[1]) local ok = pcall(function() while true do end end) return 1";
    assert!(eval(carrier, caught).starts_with("-ERR the script was ended after"));
    assert_eq!(eval(carrier, count), ":6\r\n");
    carrier.close();
}

#[test]
#[ignore = "system tier: slow"]
fn ranks_are_correct_after_a_long_script_removes_members() {
    let carrier = &alone();
    let member = |at: usize| format!("m{at:05}");
    let add = |at: usize| ask(carrier, &["zadd", "a", &at.to_string(), &member(at)]);
    let long = "for i = 1, 200000 do end return redis.call('zremrangebyrank', KEYS[1], 700, 2099)";
    // The first run marks the script as long.
    assert_eq!(eval(carrier, long), ":0\r\n");
    let mut left: Vec<usize> = (0..3_000).collect();
    left.iter().for_each(|at| drop(add(*at)));
    assert_eq!(eval(carrier, long), ":1400\r\n");
    left.drain(700..2_100);
    for at in (705..2_100).step_by(50) {
        add(at);
        left.insert(left.partition_point(|other| *other < at), at);
    }
    for (rank, at) in left.iter().enumerate().step_by(7) {
        let told = ask(carrier, &["zrank", "a", &member(*at)]);
        assert_eq!(told, format!(":{rank}\r\n"));
    }
    carrier.close();
}

#[test]
fn recursive_scripts_do_not_overflow_the_stack() {
    let carrier = &alone();
    assert_eq!(eval(carrier, "return 1"), ":1\r\n");
    for deep in [
        "local function f(n) local ok = pcall(f, n + 1) return ok end return f(1) and 1",
        "local function f(s) return (s:gsub('.', f)) end return f('a')",
        "return #cjson.encode(cjson.decode(('['):rep(900) .. (']'):rep(900)))",
        "return #cmsgpack.unpack(string.char(145):rep(900) .. string.char(1))",
        "return ('a'):rep(190):find(('(a'):rep(30) .. (')'):rep(30)) or 0",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k + 1] end return t[1]",
    ] {
        let reply = eval(carrier, deep);
        assert!(reply.starts_with([':', '$', '-']), "{deep}: {reply}");
    }
    assert_eq!(eval(carrier, "return 2"), ":2\r\n");
    carrier.close();
}
