//! `redis.mode = "standalone"`, as a Redis client sees it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use rkv_node::prelude::*;
use rkv_resp::Reply;
use rkv_testkit::eventually;

use crate::support::{TIMEOUT, tolerant_config};

fn config(name: &str, dir: &Path) -> Config {
    tolerant_config(name, dir.join(name))
        .listen_peer("127.0.0.1:0")
        .listen_redis("127.0.0.1:0")
        .set("ring.partitions", 8)
        .set("storage.backend", "memory")
        .set("cluster.gossip_interval_ms", "50ms")
        .set("transfers.grace_s", 0)
        .set("redis.mode", "standalone")
}

/// A blocking Redis connection. The nodes run on the runtime's worker threads.
struct Redis<S>(rkv_resp::client::Client<S>);

fn connect(node: &NodeHandle) -> Redis<TcpStream> {
    let stream = TcpStream::connect(node.redis_address().unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Redis(rkv_resp::client::Client::new(stream))
}

impl<S: Read + Write> Redis<S> {
    /// Sends commands, separated by semicolons, as one pipeline. Returns the replies in that form.
    fn say(&mut self, commands: &str) -> String {
        let commands = commands.split(';').map(str::split_whitespace);
        let commands: Vec<Vec<&str>> = commands.map(Vec::from_iter).collect();
        let replies = self.0.pipeline(&commands).unwrap();
        Vec::from_iter(replies.iter().map(shown)).join("; ")
    }

    /// Runs a transaction and returns the reply to EXEC.
    fn exec(&mut self, commands: &str) -> String {
        let queued = self.say(&format!("MULTI; {commands}"));
        let count = commands.split(';').count();
        assert_eq!(queued, "OK".to_owned() + &"; QUEUED".repeat(count));
        self.say("EXEC")
    }
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.to_string(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(shown)).join(" ")),
        Reply::Null | Reply::NullArray => "nil".to_owned(),
        other => format!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_presents_itself_as_one_redis_with_sixteen_databases() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::default()
        .start(config("a", dir.path()))
        .await
        .unwrap();
    let mut redis = connect(&node);
    let info = redis.say("INFO server cluster");
    assert!(info.contains("redis_mode:standalone") && info.contains("cluster_enabled:0"));
    assert!(redis.say("HELLO 2").contains("mode standalone"));
    assert_eq!(
        redis.say("CONFIG GET databases cluster-enabled; SELECT 16; CLUSTER SLOTS"),
        "[cluster-enabled no databases 16]; ERR DB index is out of range; \
         ERR This instance has cluster support disabled"
    );
    assert!(node.status().unwrap().replicas.is_empty());

    let mut subscriber = connect(&node);
    subscriber.say("CONFIG SET notify-keyspace-events El; SUBSCRIBE __keyevent@15__:rpush");
    assert_eq!(
        redis.say("RPUSH q a; SELECT 1; RPUSH q a b; SELECT 15; RPUSH q a b c; SELECT 0; LLEN q"),
        "1; OK; 2; OK; 3; OK; 1"
    );
    let event = shown(&subscriber.0.reply().unwrap());
    assert_eq!(event, "[message __keyevent@15__:rpush q]");
    assert_eq!(redis.say("WAIT 0 0; WAITAOF 0 0 0"), "0; [0 0]");

    assert_eq!(
        redis.say("RKV.USE default; SET k v; SELECT 1"),
        "OK; OK; OK"
    );
    assert_eq!(
        redis.say("FLUSHALL; DBSIZE; SELECT 0; DBSIZE; SELECT 15; DBSIZE; RKV.USE default; GET k"),
        "OK; 0; OK; 0; OK; 0; OK; v"
    );
    assert!(redis.say("RPUSH q a").contains("redis.mode=standalone"));

    // In a transaction, FLUSHALL spares the writes that follow it.
    redis.say("SELECT 2; SET a 1; SELECT 3; SET a 1");
    assert_eq!(redis.exec("FLUSHALL; SET b 1"), "[OK OK]");
    assert_eq!(redis.say("KEYS *; SELECT 2; KEYS *"), "[b]; OK; []");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_includes_commands_about_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::default()
        .start(config("a", dir.path()))
        .await
        .unwrap();
    let (mut redis, mut other) = (connect(&node), connect(&node));
    assert_eq!(
        redis.exec(
            "INCR n; SELECT 0; CLIENT SETNAME me; LPOP n; CONFIG GET hz; CLIENT GETNAME; WAIT 0 0; \
             PUBSUB NUMPAT; UNWATCH; DBSIZE; INCR n"
        ),
        "[1 OK OK WRONGTYPE Operation against a key holding the wrong kind of value [hz 10] me 0 \
         0 OK 1 2]"
    );
    assert_eq!(redis.exec("CLIENT GETNAME"), "[me]");
    assert!(redis.exec("INFO server; GET n").ends_with("\r\n 2]"));
    let digest = redis.say("SCRIPT LOAD return(7)");
    assert_eq!(redis.say("SCRIPT FLUSH"), "OK");
    let replies = redis.exec(&format!("SCRIPT LOAD return(7); EVALSHA {digest} 0"));
    assert_eq!(replies, format!("[{digest} 7]"));

    // Later requests wait for the whole transaction.
    assert_eq!(
        redis.say("MULTI; INCR n; CLIENT SETNAME next; EXEC; CLIENT GETNAME; GET n"),
        "OK; QUEUED; QUEUED; [3 OK]; next; 3"
    );

    // An aborted transaction runs none of its commands.
    redis.say("WATCH n");
    other.say("INCR n");
    assert_eq!(redis.exec("CLIENT SETNAME never"), "nil");
    let replies = redis.say("MULTI; CLIENT SETNAME never; SELECT 2; EXEC");
    assert!(replies.contains("must not switch databases") && replies.contains("EXECABORT"));
    assert_eq!(redis.say("CLIENT GETNAME; GET n"), "next; 4");

    // Errors inside transactions are counted, with or without commands about the node.
    redis.say("CONFIG RESETSTAT");
    redis.exec("GET n; LPOP n");
    redis.exec("LPOP n; CLIENT ID");
    let info = redis.say("INFO errorstats commandstats");
    assert!(info.contains("errorstat_WRONGTYPE:count=2"), "{info}");
    let lpop = info
        .lines()
        .find(|it| it.starts_with("cmdstat_lpop:calls=2,"));
    assert!(lpop.unwrap().ends_with("failed_calls=2"), "{info}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn databases_of_a_single_node_are_replicated_to_members_that_join() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let config = config(name, dir.path());
        nodes.push(Node::default().start(config).await.unwrap());
    }
    let [a, b, c] = &nodes[..] else { panic!() };
    assert_eq!(connect(a).say("SET k 0; SELECT 7; SET k 7"), "OK; OK; OK");
    // Empty databases do not keep a node from joining.
    assert_eq!(connect(b).say("GET k; SELECT 3; GET k"), "nil; OK; nil");
    b.join(a.peer_address()).await.unwrap();
    c.join(a.peer_address()).await.unwrap();
    a.commit(&a.plan().await.unwrap().unwrap()).await.unwrap();
    for node in &nodes {
        node.wait_settled(TIMEOUT).await.unwrap();
        eventually(|| node.status().unwrap().replicas.len() == 2);
    }
    assert_eq!(connect(c).say("SELECT 3; INCR n; WAIT 2 0"), "OK; 1; 2");
    let mut redis = connect(b);
    eventually(|| {
        let info = redis.say("INFO keyspace");
        ["db0:keys=1,", "db3:keys=1,", "db7:keys=1,"]
            .iter()
            .all(|it| info.contains(it))
    });
    a.shutdown().await.unwrap();
    assert_eq!(redis.say("GET k; SELECT 7; GET k"), "0; OK; 7");
    assert_eq!(connect(c).say("SELECT 3; GET n"), "OK; 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unix_socket_serves_authenticated_clients_and_replaces_only_a_stale_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.sock");
    let start = |name| {
        let config = config(name, dir.path())
            .set("redis.password", "secret")
            .set("listen.redis_socket", path.display())
            .set("listen.redis_socket_access", "group");
        Node::default().start(config)
    };
    std::fs::write(&path, "data").unwrap();
    let error = start("a").await.unwrap_err().to_string();
    assert!(error.contains("is not a socket"), "{error}");
    std::fs::remove_file(&path).unwrap();
    drop(UnixListener::bind(&path).unwrap());
    let node = start("a").await.unwrap();
    let error = start("b").await.unwrap_err().to_string();
    assert!(error.contains("listen.redis_socket"), "{error}");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);

    let stream = UnixStream::connect(&path).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut redis = Redis(rkv_resp::client::Client::new(stream));
    assert!(redis.say("GET n").starts_with("NOAUTH"));
    assert!(redis.say("AUTH secret; CLIENT INFO").contains("flags=U"));
    // Sustained pipelining moves the connection to another runtime.
    for _ in 0..10 {
        redis.say(&["INCR n"; 32].join(";"));
    }
    assert_eq!(redis.say("GET n"), "320");
    node.shutdown().await.unwrap();
    assert!(!path.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unix_socket_needs_no_tcp_listener() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.sock");
    let config = config("a", dir.path()).listen_redis("off");
    let config = config.set("listen.redis_socket", path.display());
    let node = Node::default().start(config).await.unwrap();
    assert_eq!(node.redis_address(), None);
    let stream = UnixStream::connect(&path).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut redis = Redis(rkv_resp::client::Client::new(stream));
    assert_eq!(redis.say("SET k v; GET k"), "OK; v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switch_to_a_quorum_keyspace_waits_for_the_earlier_commands() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::default()
        .start(config("a", dir.path()))
        .await
        .unwrap();
    let (mut blocked, mut other) = (connect(&node), connect(&node));
    let pipeline = std::thread::spawn(move || blocked.say("BLPOP q 0; RKV.USE default; GET k"));
    while !other.say("CLIENT LIST").contains("flags=b") {
        assert!(!pipeline.is_finished());
    }
    assert_eq!(other.say("RKV.USE default; SET k v"), "OK; OK");
    assert_eq!(other.say("SELECT 0; RPUSH q job"), "OK; 1");
    assert_eq!(pipeline.join().unwrap(), "[q job]; OK; v");
    node.shutdown().await.unwrap();
}
