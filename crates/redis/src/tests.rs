//! Tests of the Redis listener over a loopback socket.
//!
//! They run a real single-node store, either in memory, where operations complete inline, or on
//! disk, where they complete later on another thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rkv_kv::{NodeCore, NodeLimits, test_node};
use rkv_resp::{Reply, ReplyLimits, ReplyParser};
use rkv_ring::Ring;
use rkv_ring::keyspace::{self, KeyspaceChange};
use rkv_storage::{BackendKind, Durability, Faults, Store};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::{RedisConfig, Runtimes, serve};

mod acl;
mod collections;
mod counters;
mod isolation;
mod keyspaces;
mod large_reads;
mod logins;
mod migration;
mod nesting;
mod ordering;
mod output_limit;
mod prefetch;
mod secrets;
mod sentinel;
mod settings;
mod siblings;
mod slow;
mod three_nodes;
mod tls;
mod transactions;
mod users;
mod wait;

/// Starts a cluster of one node, n1, with 8 partitions.
pub(crate) fn node_core(store: Arc<dyn Store>, bounds: NodeLimits) -> Arc<NodeCore> {
    test_node::start_as("n1".into(), ring(), store, bounds)
}

/// Returns the ring of that cluster.
fn ring() -> Ring {
    let mut ring = test_node::single_node_ring("n1", 8);
    // Set up the keyspaces now, because no claimant runs that could change the ring later.
    let (settings, name) = (
        keyspace::Settings::of(&[("collections", "true")]),
        "orders".to_owned(),
    );
    let changes = [
        KeyspaceChange::Set {
            name: "default".to_owned(),
            settings: settings.clone(),
        },
        KeyspaceChange::Create { name, settings },
        KeyspaceChange::Create {
            name: "counts".to_owned(),
            settings: keyspace::Settings::of(&[("counters", "true")]),
        },
        KeyspaceChange::Create {
            name: "carts".to_owned(),
            settings: keyspace::Settings::of(&[("rule", "siblings")]),
        },
    ];
    for change in changes {
        ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
    }
    ring
}

/// A running server and its resources.
struct Running {
    addr: std::net::SocketAddr,
    stop: watch::Sender<bool>,
    served: JoinHandle<()>,
    _dir: tempfile::TempDir,
}

async fn start(kind: BackendKind, config: RedisConfig, bounds: NodeLimits) -> Running {
    let here = Handle::current();
    start_on(vec![here], kind, config, bounds).await
}

/// Starts a server that runs pipelining clients on the given runtimes.
async fn start_on(
    pipelines: Vec<Handle>,
    kind: BackendKind,
    config: RedisConfig,
    bounds: NodeLimits,
) -> Running {
    let dir = tempfile::tempdir().unwrap();
    let opened = rkv_storage::open(kind, dir.path()).unwrap();
    let interval = Duration::from_millis(20);
    let store = rkv_storage::start(
        opened.backend,
        Durability::Batch,
        interval,
        Faults::default(),
    )
    .unwrap();
    listen(pipelines, node_core(store, bounds), config, dir).await
}

/// Starts a server on `node_core`, and keeps `dir` for as long as it runs.
async fn listen(
    pipelines: Vec<Handle>,
    node_core: Arc<NodeCore>,
    config: RedisConfig,
    dir: tempfile::TempDir,
) -> Running {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let threads = Runtimes {
        calls: Handle::current(),
        pipelines,
    };
    let served = tokio::spawn(serve(listener, node_core, config, threads, stopped));
    Running {
        addr,
        stop,
        served,
        _dir: dir,
    }
}

async fn memory() -> Running {
    let config = RedisConfig::default();
    start(BackendKind::Memory, config, NodeLimits::default()).await
}

impl Running {
    async fn client(&self) -> Client {
        Client {
            stream: TcpStream::connect(self.addr).await.unwrap(),
            buffer: BytesMut::new(),
            parser: ReplyParser::new(ReplyLimits::default()),
        }
    }
}

struct Client {
    stream: TcpStream,
    buffer: BytesMut,
    parser: ReplyParser,
}

impl Client {
    /// Sends lines, words separated by spaces, as one pipeline of inline requests.
    async fn send(&mut self, lines: &str) {
        let text: String = lines
            .lines()
            .map(|line| line.trim().to_owned() + "\r\n")
            .collect();
        self.stream.write_all(text.as_bytes()).await.unwrap();
    }

    async fn reply(&mut self) -> Option<Reply> {
        loop {
            if let Some(reply) = self.parser.next(&mut self.buffer).unwrap() {
                return Some(reply);
            }
            if self.stream.read_buf(&mut self.buffer).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Sends a pipeline and returns one formatted reply per line.
    async fn say(&mut self, lines: &str) -> Vec<String> {
        self.send(lines).await;
        let mut replies = Vec::new();
        for _ in lines.lines() {
            replies.push(shown(&self.reply().await.expect("a reply to each request")));
        }
        replies
    }
}

/// Formats a reply as readable text.
fn shown(reply: &Reply) -> String {
    let all = |items: &[Reply]| items.iter().map(shown).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("'{}'", String::from_utf8_lossy(bytes)),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => format!("[{}]", all(items)),
        Reply::Map(pairs) => {
            let pair = |(key, value): &(Reply, Reply)| shown(key) + ":" + &shown(value);
            format!(
                "{{{}}}",
                pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
            )
        }
        Reply::Verbatim(text) => String::from_utf8_lossy(text).into_owned(),
        other => format!("{other:?}"),
    }
}

/// Compares the reply to `line`. TTL counts down in real time, so it may be a few seconds less.
fn is_expected(line: &str, reply: &str, expected: &str) -> bool {
    let seconds = |text: &str| text.parse::<i64>().ok().filter(|left| *left > 0);
    match (seconds(reply), seconds(expected)) {
        (Some(left), Some(most)) if line.starts_with("TTL") => (most - 10..=most).contains(&left),
        _ => reply == expected,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipeline_is_answered_in_order_on_every_backend() {
    for kind in [BackendKind::Memory, BackendKind::Fjall, BackendKind::Sled] {
        for hello in ["HELLO 2", "HELLO 3"] {
            let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
            let mut client = running.client().await;
            client.say(hello).await;
            let lines = "SET a 1
                GET a
                SET a 2
                SET b 1
                GET a
                EXISTS a b c a
                DEL a c
                GET a
                SET a 3 PX 100000
                SET a 4 KEEPTTL
                GET a
                SET gone 1 PXAT 1
                GET gone
                PING";
            let expected = "+OK '1' +OK +OK '2' 3 1 nil +OK +OK '4' +OK nil +PONG";
            assert_eq!(
                client.say(lines).await.join(" "),
                expected,
                "{kind} {hello}"
            );
            // Twice as many requests as may be in flight, alternating writes and reads of each key.
            let (mut lines, mut expected) = (String::new(), Vec::new());
            for round in 0..120 {
                for key in 0..10 {
                    lines += &format!("SET k{key} {round}\nGET k{key}\n");
                    expected.extend(["+OK".to_owned(), format!("'{round}'")]);
                }
            }
            assert_eq!(client.say(&lines).await, expected, "{kind}");
            let keys: Vec<String> = (0..1_500).map(|key| format!("k{key}")).collect();
            let keys = keys.join(" ");
            let replies = client
                .say(&format!("EXISTS {keys}\nDEL {keys}\nEXISTS {keys}"))
                .await;
            assert_eq!(replies, ["10", "10", "0"], "{kind}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_and_expiry_commands_match_redis() {
    // The expected replies are those of redis-server 7.0.15.
    let table = [
        ("MSET a 1 b 22 a 3", "+OK"),
        ("MGET a b c a", "['3' '22' nil '3']"),
        ("MGET c", "[nil]"),
        (
            "MSET a 1 b",
            "-ERR wrong number of arguments for 'mset' command",
        ),
        ("STRLEN b", "2"),
        ("STRLEN c", "0"),
        ("TYPE a", "+string"),
        ("TYPE c", "+none"),
        ("SET h hello", "+OK"),
        ("GETRANGE h 1 -2", "'ell'"),
        ("SUBSTR h -3 100", "'llo'"),
        ("GETRANGE c 0 -1", "''"),
        ("TOUCH a a c", "2"),
        ("TTL a", "-1"),
        ("PTTL c", "-2"),
        ("EXPIRETIME c", "-2"),
        ("EXPIRE c 10", "0"),
        ("EXPIREAT a 33177117420", "1"),
        ("EXPIRETIME a", "33177117420"),
        ("PEXPIRETIME a", "33177117420000"),
        ("PEXPIRE a 99600", "1"),
        ("TTL a", "100"),
        ("PERSIST a", "1"),
        ("PERSIST a", "0"),
        ("PERSIST c", "0"),
        ("TTL a", "-1"),
        ("GETEX a EX 20", "'3'"),
        ("TTL a", "20"),
        ("SET a 4 KEEPTTL", "+OK"),
        ("TTL a", "20"),
        ("GETEX a", "'4'"),
        ("GETEX a PERSIST", "'4'"),
        ("TTL a", "-1"),
        (
            "GETEX a EX 0",
            "-ERR invalid expire time in 'getex' command",
        ),
        ("GETEX c EX 0", "nil"),
        ("EXPIRE a 20", "1"),
        ("SET a 5", "+OK"),
        ("TTL a", "-1"),
        ("SETEX a 20 6", "+OK"),
        ("TTL a", "20"),
        ("PSETEX a 20000 7", "+OK"),
        ("TTL a", "20"),
        ("EXPIRE a -1", "1"),
        ("GET a", "nil"),
        ("EXISTS a", "0"),
        ("TTL a", "-2"),
        ("EXPIRE a 10", "0"),
        ("PERSIST a", "0"),
        ("SET a 8", "+OK"),
        ("GET a", "'8'"),
        ("PEXPIREAT a 0", "1"),
        ("MGET a b", "[nil '22']"),
        ("UNLINK a b h", "2"),
        ("EXPIRE b x", "-ERR value is not an integer or out of range"),
        (
            "EXPIRE b 9223372036854775807",
            "-ERR invalid expire time in 'expire' command",
        ),
        (
            "EXPIRE b 1 NX GT",
            "-ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        (
            "EXPIRE b 1 GT LT",
            "-ERR GT and LT options at the same time are not compatible",
        ),
        ("EXPIRE b 1 FOO", "-ERR Unsupported option FOO"),
    ];
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        for hello in ["HELLO 2", "HELLO 3"] {
            let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
            let mut client = running.client().await;
            client.say(hello).await;
            let lines = table.map(|(line, _)| line).join("\n");
            let replies = client.say(&lines).await;
            for ((line, expected), reply) in table.iter().zip(replies) {
                assert!(
                    is_expected(line, &reply, expected),
                    "{line} on {kind}, {hello}: {reply}, not {expected}"
                );
            }
        }
    }
}

#[tokio::test]
async fn large_multi_key_requests_complete_within_limits() {
    let running = memory().await;
    let mut client = running.client().await;
    let keys: Vec<String> = (0..3_000).map(|key| format!("k{key}")).collect();
    let pairs: Vec<String> = keys.iter().map(|key| format!("{key} v{key}")).collect();
    let lines = format!("MSET {}\nMGET {}\nPING", pairs.join(" "), keys.join(" "));
    let values: Vec<String> = keys.iter().map(|key| format!("'v{key}'")).collect();
    let expected = ["+OK", &format!("[{}]", values.join(" ")), "+PONG"];
    assert_eq!(client.say(&lines).await, expected);
    let value = "v".repeat(60_000);
    assert_eq!(client.say(&format!("SET big {value}")).await, ["+OK"]);
    let received =
        "-BUSY the reply exceeds the connection's buffer limit: request fewer keys at a time";
    let lines = format!(
        "MGET{}\nMGET{}\nPING",
        " big".repeat(600),
        " big".repeat(500)
    );
    let replies = client.say(&lines).await;
    assert_eq!((&*replies[0], &*replies[2]), (received, "+PONG"));
    assert_eq!(replies[1].len(), 500 * (60_000 + 3) + 1);
    let long = "k".repeat(70_000);
    let mut out = BytesMut::new();
    rkv_resp::frame::write_request(
        &[b"MSET", b"a".as_slice(), b"1", long.as_bytes(), b"2"],
        &mut out,
    );
    client.stream.write_all(&out).await.unwrap();
    let reply = client.reply().await.as_ref().map(shown).unwrap_or_default();
    assert!(
        reply.starts_with("-ERR a key has") && reply.ends_with("(1 of 2 keys failed)"),
        "{reply}"
    );
    assert_eq!(
        client.say("GET a").await,
        ["'1'"],
        "each key is written separately"
    );
}

#[tokio::test]
async fn unmergeable_commands_are_rejected_with_a_remedy() {
    let running = memory().await;
    let mut client = running.client().await;
    let lines = "SETNX a 1\nGETDEL a\nINCR a\nINCRBYFLOAT a 1\nWATCH a\nEVAL x 0\nLPUSH a 1\nXADD a * b 1\nRENAME a b";
    for (line, reply) in lines.lines().zip(client.say(lines).await) {
        let name = line.split(' ').next().unwrap();
        assert!(reply.starts_with(&format!("-ERR {name} ")), "{reply}");
        assert!(reply.contains(": "), "the remedy: {reply}");
    }
    let info = client.say("COMMAND INFO nosuch setnx mget\nGET a").await;
    let setnx = "[nil ['setnx' 3 [+write +denyoom +fast] 1 1 1 [+@write +@string +@fast] ";
    assert!(info[0].starts_with(setnx), "{}", info[0]);
    assert_eq!(info[1], "nil");
}

#[tokio::test]
async fn rkv_commands_have_documented_reply_format() {
    for hello in ["HELLO 2", "HELLO 3"] {
        let running = memory().await;
        let mut client = running.client().await;
        client.say(hello).await;
        let row = "['n1' 7 0 'ok'] ['n1' 7 1 'ok'] ['n1' 7 2 'ok']";
        let lines = "RKV.PUT a 1 N 3 W 3 CONTEXT x KEYSPACE default
            RKV.PUT a 1 W 4
            RKV.PUT a 1 W 0
            RKV.PUT a 1 KEYSPACE other
            RKV.PREFLIST a";
        assert_eq!(
            client.say(lines).await,
            [
                &format!("[{row}]"),
                "-ERR w must be from 1 to n (3), not 4",
                "-ERR w must be from 1 to n (3), not 0",
                "-ERR there is no keyspace 'other': `rkv keyspace list` has them all",
                "[15495 7 ['n1' 0 'primary'] ['n1' 1 'primary'] ['n1' 2 'primary']]",
            ]
        );
        let got = client.say("RKV.GET a R 3").await.remove(0);
        let context = got
            .strip_prefix("[['1'] '")
            .and_then(|rest| rest.split_once('\''));
        let (context, rest) = context.expect("a value and its context");
        assert_eq!((context.len(), rest), (42, &*format!(" [{row}]]")), "{got}");
        let replicas = client.say("RKV.REPLICAS a").await.remove(0);
        let each = format!("['n1' 7 0 'primary' 'value' '{context}' '");
        assert!(replicas.starts_with(&format!("[{each}")), "{replicas}");
        let gone = client.say("RKV.DELETE a W 3\nRKV.GET a R 3").await;
        assert_eq!(gone[0], format!("[{row}]"));
        assert!(gone[1].starts_with("[[] '"), "{}", gone[1]);
        let replicas = client.say("RKV.REPLICAS a").await.remove(0);
        assert!(replicas.contains("'tombstone'"), "{replicas}");
        let missing = client.say("RKV.GET b\nRKV.REPLICAS b").await;
        assert!(missing[0].starts_with("[[] '' [["), "{}", missing[0]);
        assert!(missing[1].contains("'missing' '' ''"), "{}", missing[1]);
    }
}

#[tokio::test]
async fn keyspace_wide_commands_count_and_list_keys() {
    let running = memory().await;
    let mut client = running.client().await;
    let lines = "DBSIZE
        RANDOMKEY
        CLUSTER COUNTKEYSINSLOT 15891
        SET {t}a 1
        SET {t}b 1
        SET {t}c 1
        DEL {t}c
        CLUSTER COUNTKEYSINSLOT 15891
        CLUSTER GETKEYSINSLOT 15891 1
        CLUSTER GETKEYSINSLOT 15891 0
        CLUSTER COUNTKEYSINSLOT 1
        CLUSTER COUNTKEYSINSLOT 16384
        CLUSTER GETKEYSINSLOT 1 -1
        FLUSHALL NOW
        DBSIZE x";
    let replies = client.say(lines).await;
    let one = &replies[8];
    assert!(one == "['{t}a']" || one == "['{t}b']", "{one}");
    let expected = [
        "0",
        "nil",
        "0",
        "+OK",
        "+OK",
        "+OK",
        "1",
        "2",
        one,
        "[]",
        "0",
        "-ERR Invalid slot",
        "-ERR Invalid slot or number of keys",
        "-ERR syntax error",
        "-ERR wrong number of arguments for 'dbsize' command",
    ];
    assert_eq!(replies, expected);
    // Key counts are cached briefly.
    let deadline = Instant::now() + Duration::from_secs(20);
    while client.say("DBSIZE").await != ["2"] {
        assert!(Instant::now() < deadline, "two keys are not counted");
    }
    for _ in 0..20 {
        let key = client.say("RANDOMKEY").await.remove(0);
        assert!(key == "'{t}a'" || key == "'{t}b'", "{key}");
    }
    let info = client.say("INFO keyspace").await.remove(0);
    assert!(info.contains("db0:keys=2,expires=0\r"), "{info}");
    // A key counts in `expires` from the write that sets its TTL to the one that removes it.
    for (line, expires) in [
        ("EXPIRE {t}a 1000", "expires=1\r"),
        ("SET {t}b 1 EX 1000", "expires=2\r"),
        ("PERSIST {t}a", "expires=1\r"),
        ("SET {t}b 2", "expires=0\r"),
    ] {
        client.say(line).await;
        let deadline = Instant::now() + Duration::from_secs(20);
        while !client.say("INFO keyspace").await[0].contains(expires) {
            assert!(Instant::now() < deadline, "{line}: not {expires}");
        }
    }
}

#[tokio::test]
async fn conditional_set_is_rejected_on_eventual_keyspace() {
    let running = memory().await;
    let replies = running
        .client()
        .await
        .say("SET a 1 NX\nSET a 1 XX\nSET a 1 GET\nGET a")
        .await;
    for (reply, what) in replies.iter().zip(["NX", "XX", "GET"]) {
        let expected = format!("-ERR SET {what} needs a consistent answer and keyspace 'default'");
        assert!(reply.starts_with(&expected), "{reply}");
    }
    assert_eq!(replies[3], "nil", "nothing was written");
}

#[tokio::test]
async fn commands_require_authentication() {
    let config = RedisConfig {
        password: Some("secret".to_owned()),
        users: BTreeMap::from([("ann".to_owned(), "hers".into())]),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    let no = "-NOAUTH Authentication required.";
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    let value = "x".repeat(20_000);
    let lines = format!(
        "GET a\nINFO\nEVAL x 0\nRKV.PREFLIST a\nCLIENT ID\nAUTH wrong\nAUTH ann secret\nHELLO 3\nAUTH secret\nSET a {value}\nRESET\nGET a"
    );
    let replies = client.say(&lines).await;
    assert_eq!(replies[..7], [no, no, no, no, no, wrong, wrong]);
    assert!(
        replies[7].starts_with("-NOAUTH HELLO must be called"),
        "{}",
        replies[7]
    );
    assert_eq!(replies[8..], ["+OK", "+OK", "+RESET", no]);
    let hello = client
        .say("HELLO 3 AUTH ann hers SETNAME me")
        .await
        .remove(0);
    let expected = "{'server':'redis' 'version':'7.4.0' 'proto':3 'id':1 'mode':'cluster' 'role':'master' 'modules':[]}";
    assert_eq!(hello, expected);
    let about = client.say("CLIENT GETNAME\nCLIENT INFO").await;
    assert_eq!(about[0], "'me'");
    assert!(
        about[1].contains(" name=me ") && about[1].contains(" user=ann "),
        "{}",
        about[1]
    );
    // Unauthenticated clients have small request limits.
    let mut raw_client = running.client().await;
    raw_client
        .stream
        .write_all(b"*1\r\n$16385\r\n")
        .await
        .unwrap();
    let reply = raw_client.reply().await.as_ref().map(shown);
    assert_eq!(
        reply.as_deref(),
        Some("-ERR Protocol error: invalid bulk length")
    );
    assert_eq!(raw_client.reply().await, None, "the connection is closed");
}

#[tokio::test]
async fn client_capa_accepts_any_capability() {
    let config = RedisConfig::default();
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    let replies = client.say("CLIENT CAPA redirect future").await;
    assert_eq!(replies, ["+OK"]);
}

#[tokio::test]
async fn connection_setup_commands_work() {
    let config = RedisConfig {
        databases: Some(vec!["default".to_owned(), "other".to_owned()]),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    let lines = "SELECT 0
        SELECT 1
        SELECT 2
        SELECT x
        CLIENT ID
        CLIENT GETNAME
        CLIENT SETNAME me
        CLIENT SETINFO LIB-NAME lib
        CLIENT NO-EVICT on
        READONLY
        ECHO there
        PING there
        NOSUCH a b
        GET
        AUTH x
        HELLO 4
        CONFIG GET sav* nosuch
        CONFIG SET port 1
        COMMAND COUNT
        CLIENT NOSUCH";
    let replies = client.say(lines).await;
    let nopass = "-ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                  configuration is correct?";
    let set = "-ERR CONFIG SET failed (possibly related to argument 'port') - can't set immutable config: \
               it follows from rkv's configuration at startup";
    let expected = [
        "+OK",
        "-ERR there is no keyspace 'other': `rkv keyspace list` has them all",
        "-ERR DB index is out of range",
        "-ERR value is not an integer or out of range",
        "1",
        "nil",
        "+OK",
        "+OK",
        "+OK",
        "+OK",
        "'there'",
        "'there'",
        "-ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' ",
        "-ERR wrong number of arguments for 'get' command",
        nopass,
        "-NOPROTO unsupported protocol version",
        "['save' '']",
        set,
    ];
    assert_eq!(replies[..expected.len()], expected);
    assert_eq!(
        replies[19],
        "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP."
    );
    let info = client.say("INFO").await.remove(0);
    for line in [
        "redis_mode:cluster",
        "loading:0",
        "role:master",
        "cluster_enabled:1",
        "# Ring",
        "# Quorum",
    ] {
        assert!(info.lines().any(|has| has == line), "{line}: {info}");
    }
    let clients = client.say("INFO clients").await.remove(0);
    assert!(
        clients.starts_with("'# Clients\r\nconnected_clients:1\r\n"),
        "{clients}"
    );
}

#[tokio::test]
async fn client_kill_closes_matching_connections() {
    let running = memory().await;
    let mut me = running.client().await;
    let mut other = running.client().await;
    assert_eq!(me.say("CLIENT ID").await, ["1"]);
    assert_eq!(other.say("CLIENT ID").await, ["2"]);
    let lines = "CLIENT KILL ID 2 TYPE pubsub
        CLIENT KILL ID 99
        CLIENT KILL USER nobody
        CLIENT KILL 1.2.3.4:5
        CLIENT KILL TYPE normal";
    let expected = [
        "0",
        "0",
        "-ERR No such user 'nobody'",
        "-ERR No such client",
        "1",
    ];
    assert_eq!(me.say(lines).await, expected);
    assert_eq!(other.reply().await, None, "the connection is closed");
    let addr = me.stream.local_addr().unwrap();
    let mut third = running.client().await;
    let killed = third.say(&format!("CLIENT KILL {addr}")).await;
    assert_eq!(killed, ["+OK"]);
    assert_eq!(me.reply().await, None, "by its address");
    // A client that kills itself receives the reply first.
    assert_eq!(third.say("CLIENT KILL SKIPME no").await, ["1"]);
    assert_eq!(third.reply().await, None);
}

#[tokio::test]
async fn client_type_filter_separates_subscribers_from_other_clients() {
    let running = start(
        BackendKind::Memory,
        RedisConfig::default(),
        NodeLimits::default(),
    )
    .await;
    let (mut subscriber, mut client) = (running.client().await, running.client().await);
    subscriber.say("SUBSCRIBE news").await;
    let listed = client.say("CLIENT LIST TYPE pubsub").await.join("");
    assert_eq!(listed.matches("flags=").count(), 1, "{listed}");
    assert!(listed.contains("flags=P"), "{listed}");
    let killed = client
        .say("CLIENT KILL TYPE normal\nCLIENT KILL TYPE pubsub")
        .await;
    assert_eq!(killed, ["0", "1"]);
}

#[tokio::test]
async fn slow_log_and_command_stats_record_commands() {
    let running = memory().await;
    let mut client = running.client().await;
    let lines = "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3
        AUTH secret
        SET a 1
        GET a
        GET
        SLOWLOG LEN
        CONFIG SET slowlog-log-slower-than -1
        SLOWLOG GET -1";
    let replies = client.say(lines).await;
    assert_eq!(replies[0], "+OK");
    let log = &replies[7];
    assert!(!log.contains("secret"), "{log}");
    assert!(log.contains("['SLOWLOG' 'LEN']"), "{log}");
    let settings = client
        .say("CONFIG GET slowlog-*\nSLOWLOG RESET\nSLOWLOG LEN")
        .await;
    let expected = "['slowlog-log-slower-than' '-1' 'slowlog-max-len' '3']";
    assert_eq!(settings, [expected, "+OK", "0"]);
    let stats = client.say("INFO commandstats\nINFO errorstats").await;
    assert!(stats[0].contains("cmdstat_get:calls=1,"), "{}", stats[0]);
    assert!(stats[0].contains(",rejected_calls=1,"), "{}", stats[0]);
    assert!(stats[1].contains("errorstat_ERR:count=2"), "{}", stats[1]);
}

#[tokio::test]
async fn config_resetstat_does_not_reset_metrics() {
    let config = RedisConfig::default();
    let figures = config.figures.clone();
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    client.say(&["GET a"; 50].join("\n")).await;
    let before = figures.read();
    assert!(before.commands >= 50 && before.accepted == 1);
    assert_eq!(client.say("CONFIG RESETSTAT").await, ["+OK"]);
    let info = client.say("INFO stats").await.remove(0);
    let shown = |name: &str| -> u64 {
        let line = info.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().parse().unwrap()
    };
    assert!(shown("total_commands_processed:") < 5, "{info}");
    assert_eq!(shown("total_connections_received:"), 0);
    assert_eq!(shown("keyspace_misses:"), 0);
    let after = figures.read();
    assert!(after.commands > before.commands && after.accepted == 1);
}

#[tokio::test]
async fn conditional_expire_is_rejected() {
    let running = memory().await;
    let mut client = running.client().await;
    client.say("SET a 1").await;
    for command in ["EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"] {
        for condition in ["NX", "XX", "GT", "LT", "XX LT"] {
            let line = format!("{command} a 33177117420000 {condition}");
            let replies = client.say(&format!("{line}\nTTL a")).await;
            let is_rejected = replies[0].contains("needs a consistent answer");
            assert!(is_rejected && replies[1] == "-1", "{line}: {replies:?}");
        }
    }
}

#[tokio::test]
async fn wait_returns_zero_on_a_single_node() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = start(kind, RedisConfig::default(), NodeLimits::default()).await;
        let mut client = running.client().await;
        let lines = "WAIT 0 0
            SET a 1
            WAIT 0 0
            WAIT 1 20
            DEL a
            WAIT 0 100
            GET a";
        let expected = ["0", "+OK", "0", "0", "1", "0", "nil"];
        assert_eq!(client.say(lines).await, expected);
    }
}

#[tokio::test]
async fn object_and_cluster_commands_work_on_a_single_node() {
    let running = memory().await;
    let mut client = running.client().await;
    let lines = "SET a 12
        OBJECT ENCODING a
        OBJECT REFCOUNT a
        OBJECT IDLETIME a
        OBJECT ENCODING nosuch
        MEMORY USAGE nosuch
        CLUSTER KEYSLOT a
        CLUSTER MEET 127.0.0.1 1
        DEBUG SLEEP 1";
    let replies = client.say(lines).await;
    assert_eq!(
        replies[..7],
        ["+OK", "'int'", "1", "0", "nil", "nil", "15495"]
    );
    assert!(replies[7].contains("rkv cluster join"), "{}", replies[7]);
    assert!(replies[8].starts_with("-ERR DEBUG command not allowed"));
    let id = client.say("CLUSTER MYID").await.remove(0);
    let id = id.trim_matches('\'').to_owned();
    assert_eq!(id.len(), 40);
    let received = client
        .say(&format!(
            "CLUSTER SLOTS\nCLUSTER NODES\nCLUSTER INFO\nCLUSTER REPLICAS {id}\nCLUSTER REPLICAS x"
        ))
        .await;
    let port = running.addr.port();
    let first = format!("[[0 2047 ['127.0.0.1' {port} '{id}' []]] [2048 4095 ");
    assert!(received[0].starts_with(&first), "{}", received[0]);
    let line = format!("'{id} 127.0.0.1:{port}@0 myself,master - 0 0 1 connected 0-16383\n'");
    assert_eq!(received[1], line);
    assert!(received[2].contains("cluster_state:ok"), "{}", received[2]);
    assert_eq!(received[3..], ["[]", "-ERR Unknown node x"]);
}

#[tokio::test]
async fn reply_mode_is_fixed_when_the_request_is_read() {
    let config = RedisConfig::default();
    let running = start(BackendKind::Fjall, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    client
        .send("SET a 1\nGET nosuch\nHELLO 3\nGET nosuch\nCLIENT REPLY SKIP\nPING\nCLIENT REPLY OFF\nGET a\nCLIENT REPLY ON\nGET a\nQUIT\nPING")
        .await;
    let mut bytes = Vec::new();
    client.stream.read_to_end(&mut bytes).await.unwrap();
    let text = String::from_utf8(bytes).unwrap();
    assert!(text.starts_with("+OK\r\n$-1\r\n%7\r\n"), "{text}");
    assert!(
        text.ends_with("*0\r\n_\r\n+OK\r\n$1\r\n1\r\n+OK\r\n"),
        "{text}"
    );
}

#[tokio::test]
async fn value_size_limit_is_enforced_without_disconnecting() {
    let bounds = NodeLimits {
        key_bytes: 100,
        value_bytes: 3 << 20,
        ..NodeLimits::default()
    };
    let running = start(BackendKind::Memory, RedisConfig::default(), bounds).await;
    let mut client = running.client().await;
    let set = async |client: &mut Client, bytes: usize| {
        let mut out = BytesMut::new();
        let value = vec![b'v'; bytes];
        rkv_resp::frame::write_request(&[b"SET", b"big".as_slice(), &value], &mut out);
        client.stream.write_all(&out).await.unwrap();
        client.reply().await.as_ref().map(shown).unwrap_or_default()
    };
    assert_eq!(set(&mut client, 3 << 20).await, "+OK");
    let refused = "-ERR a value has at most 3145728 bytes (limits.value_bytes), not 3145729";
    assert_eq!(set(&mut client, (3 << 20) + 1).await, refused);
    // More reply data than the connection may buffer.
    let replies = client.say(&["GET big"; 40].join("\n")).await;
    assert!(replies.iter().all(|reply| reply.len() == (3 << 20) + 2));
    let long = "k".repeat(101);
    let refused = "-ERR a key has at most 100 bytes (limits.key_bytes), not 101";
    assert_eq!(
        client.say(&format!("GET {long}\nDEL {long}")).await,
        [refused, refused]
    );
    // An oversized value is discarded as it arrives, and aborts its transaction.
    assert_eq!(client.say("MULTI\nSET a 1").await, ["+OK", "+QUEUED"]);
    let refused = "-ERR a value has at most 3145728 bytes (limits.value_bytes), not 33554433";
    assert_eq!(set(&mut client, 32 << 20 | 1).await, refused);
    let replies = client.say("EXEC\nGET a\nPING").await;
    assert!(replies[0].starts_with("-EXECABORT "), "{}", replies[0]);
    assert_eq!(replies[1..], ["nil", "+PONG"]);
}

#[tokio::test]
async fn client_that_does_not_read_blocks_only_itself() {
    let running = memory().await;
    let mut stuck = running.client().await;
    let value = "v".repeat(60_000);
    assert_eq!(stuck.say(&format!("SET a {value}")).await, ["+OK"]);
    let many = "GET a\r\n".repeat(1_000);
    let mut sent = 0;
    // Write until the server stops reading.
    loop {
        let write = stuck.stream.write_all(many.as_bytes());
        if tokio::time::timeout(Duration::from_millis(500), write)
            .await
            .is_err()
        {
            break;
        }
        sent += 1;
        assert!(sent < 10_000, "the server never stops reading");
    }
    let mut other = running.client().await;
    assert_eq!(other.say("PING").await, ["+PONG"]);
    let info = other.say("INFO stats").await.remove(0);
    let out = info
        .lines()
        .find_map(|line| line.strip_prefix("total_net_output_bytes:"));
    let out: usize = out.unwrap().parse().unwrap();
    assert!(
        out < 64 << 20,
        "{out} bytes were written to a client that does not read"
    );
}

#[tokio::test]
async fn connection_limit_is_enforced() {
    let config = RedisConfig {
        connections: 1,
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut first = running.client().await;
    assert_eq!(first.say("PING").await, ["+PONG"]);
    let mut second = running.client().await;
    let received = second.reply().await.as_ref().map(shown);
    assert_eq!(
        received.as_deref(),
        Some("-ERR max number of clients reached")
    );
    assert_eq!(second.reply().await, None);
    assert_eq!(first.say("QUIT").await, ["+OK"]);
    assert_eq!(first.reply().await, None);
    // A new connection is accepted once the server has noticed the close.
    loop {
        let mut third = running.client().await;
        third.send("PING").await;
        if third.reply().await == Some(Reply::PONG) {
            break;
        }
    }
}

#[tokio::test]
async fn half_close_and_shutdown_lose_no_replies() {
    let running = start(
        BackendKind::Fjall,
        RedisConfig::default(),
        NodeLimits::default(),
    )
    .await;
    let mut half = running.client().await;
    half.send(&["SET a 1", "GET a"].join("\n").clone()).await;
    half.stream.shutdown().await.unwrap();
    let mut bytes = Vec::new();
    half.stream.read_to_end(&mut bytes).await.unwrap();
    assert_eq!(bytes, b"+OK\r\n$1\r\n1\r\n");

    let mut idle = running.client().await;
    assert_eq!(idle.say("PING").await, ["+PONG"]);
    running.stop.send(true).unwrap();
    assert_eq!(idle.reply().await, None, "an idle connection is closed");
    running.served.await.unwrap();
    assert!(TcpStream::connect(running.addr).await.is_err());
}

#[tokio::test]
async fn random_bytes_affect_only_their_own_connection() {
    let running = memory().await;
    let mut seed = 1u64;
    for length in [1, 7, 100, 5_000] {
        let mut raw_client = running.client().await;
        let bytes: Vec<u8> = std::iter::repeat_with(|| {
            seed = seed
                .wrapping_mul(6364136223846793005)
                .wrapping_add(1442695040888963407);
            b"*$\r\n0123GETx\xff\0"[(seed >> 40) as usize % 13]
        })
        .take(length)
        .collect();
        // The server may close the connection before it has read everything.
        let _ = raw_client.stream.write_all(&bytes).await;
        let _ = raw_client.stream.shutdown().await;
        let mut rest = Vec::new();
        let _ = raw_client.stream.read_to_end(&mut rest).await;
    }
    assert_eq!(running.client().await.say("PING").await, ["+PONG"]);
}
