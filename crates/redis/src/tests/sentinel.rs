//! Tests of the Sentinel listener's protocol. The process tests cover failovers.

use rkv_tls::gate::TlsGate;

use super::acl::account;
use super::*;
use crate::made::listener_certificates;
use crate::{Sentinel, SentinelConfig};

/// Starts a server whose `addr` is that of its Sentinel listener.
async fn sentinel(config: RedisConfig, checks_passwords: bool) -> Running {
    let (running, addr) = start_both(config, checks_passwords).await;
    Running { addr, ..running }
}

/// Starts a server, and also returns the address of its Sentinel listener.
pub(super) async fn start_both(
    config: RedisConfig,
    checks_passwords: bool,
) -> (Running, std::net::SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let sentinel_config = SentinelConfig {
        names: vec!["one".to_owned(), "two".to_owned()],
        checks_passwords,
        advertised: "db1:26379".to_owned(),
    };
    let sentinel = Sentinel::new("n1".into(), sentinel_config, Some(listener));
    let config = RedisConfig {
        announced: "db1:6379".to_owned(),
        sentinel: Some(Arc::new(sentinel)),
        ..config
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    (running, addr)
}

fn with_users() -> RedisConfig {
    RedisConfig {
        password: Some("secret".to_owned()),
        users: [("ann".to_owned(), account("on >hers +@read ~*"))].into(),
        ..RedisConfig::default()
    }
}

/// Sends each request and checks the beginning of its reply.
pub(super) async fn expect(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        let reply = client.say(request).await.remove(0);
        assert!(reply.starts_with(expected), "{request}: {reply}");
    }
}

#[tokio::test]
async fn replies_have_the_shapes_of_redis_sentinel() {
    let running = sentinel(RedisConfig::default(), true).await;
    let mut client = running.client().await;
    let exchanges = [
        ("sentinel GET-MASTER-ADDR-BY-NAME two", "['db1' '6379']"),
        ("SENTINEL get-master-addr-by-name three", "nil"),
        (
            "SENTINEL MASTERS",
            "[['name' 'one' 'ip' 'db1' 'port' '6379' 'runid' ",
        ),
        (
            "SENTINEL MASTER three",
            "-ERR No such master with that name",
        ),
        ("SENTINEL SENTINELS one", "[]"),
        ("SENTINEL REPLICAS one", "[]"),
        ("SENTINEL CKQUORUM one", "+OK 1 usable Sentinels"),
        ("SENTINEL RESET t*", "1"),
        ("SENTINEL FAILOVER one", "-NOGOODSLAVE "),
        (
            "SENTINEL MASTER",
            "-ERR wrong number of arguments for 'sentinel|master'",
        ),
        ("SENTINEL", "-ERR wrong number of arguments for 'sentinel'"),
        ("SENTINEL REMOVE one", "-ERR unknown subcommand 'REMOVE'"),
        ("sentinel|myid", "-ERR unknown command"),
        ("GET key", "-ERR unknown command 'GET'"),
        ("PUBLISH +switch-master x", "-ERR unknown command 'PUBLISH'"),
        ("ROLE", "['sentinel' ['one' 'two']]"),
        ("CLIENT SETINFO lib-name x", "+OK"),
        ("CLIENT SETNAME x", "+OK"),
        ("CLIENT GETNAME", "'x'"),
        ("PSUBSCRIBE *", "['psubscribe' '*' 1]"),
        ("PING", "['pong' '']"),
        ("ROLE", "-ERR Can't execute 'role'"),
        (
            &format!("SUBSCRIBE {}", "x".repeat(257)),
            "-ERR a Sentinel connection",
        ),
        ("PUNSUBSCRIBE", "['punsubscribe' '*' 0]"),
        ("HELLO 3", "{'server':'redis' "),
        (
            "SENTINEL MASTER two",
            "{'name':'two' 'ip':'db1' 'port':'6379' ",
        ),
    ];
    expect(&mut client, &exchanges).await;
    let info = client.say("INFO").await.remove(0);
    assert!(info.contains("redis_mode:sentinel\r\n"), "{info}");
    let master = "master1:name=two,status=ok,address=db1:6379,slaves=0,sentinels=1\r\n";
    assert!(info.contains(master), "{info}");
    assert_eq!(
        client.say(&"SENTINEL MASTERS\n".repeat(100)).await.len(),
        100
    );
    client.send("*1000").await;
    assert!(matches!(client.reply().await, Some(Reply::Error(_))));
    assert_eq!(client.reply().await, None);
}

#[tokio::test]
async fn passwords_and_rules_are_those_of_the_redis_listener() {
    let running = sentinel(with_users(), true).await;
    let exchanges = [
        ("SENTINEL MASTERS", "-NOAUTH "),
        ("SUBSCRIBE +sdown", "-NOAUTH "),
        ("HELLO 3", "-NOAUTH "),
        ("AUTH wrong", "-WRONGPASS "),
        ("AUTH ann hers", "+OK"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME one", "['db1' "),
        ("SENTINEL FAILOVER one", "-NOPERM "),
        ("HELLO 3 AUTH default secret", "{"),
        ("SENTINEL FAILOVER one", "-NOGOODSLAVE "),
    ];
    expect(&mut running.client().await, &exchanges).await;
}

#[tokio::test]
async fn connections_follow_changes_of_their_user() {
    let (running, addr) = start_both(with_users(), true).await;
    let mut admin = running.client().await;
    let running = Running { addr, ..running };
    let mut bob = running.client().await;
    admin
        .say("AUTH secret\nACL SETUSER bob on >his +failover")
        .await;
    let failover = "SENTINEL FAILOVER one";
    let allowed = [
        ("AUTH bob x", "-WRONGPASS"),
        ("AUTH bob his", "+OK"),
        (failover, "-NOGOODSLAVE"),
    ];
    expect(&mut bob, &allowed).await;
    admin.say("ACL SETUSER bob -failover").await;
    expect(&mut bob, &[(failover, "-NOPERM")]).await;
    let log = admin.say("ACL LOG\nACL DELUSER bob").await.remove(0);
    assert_eq!(log.matches("listener=sentinel").count(), 2, "{log}");
    let closed = tokio::time::timeout(Duration::from_secs(60), bob.reply());
    assert_eq!(closed.await, Ok(None));
}

#[tokio::test]
async fn without_authentication_only_addresses_are_revealed() {
    let running = sentinel(with_users(), false).await;
    let exchanges = [
        ("SENTINEL GET-MASTER-ADDR-BY-NAME one", "['db1' "),
        ("AUTH anything", "+OK"),
        ("SENTINEL FAILOVER one", "-NOPERM "),
    ];
    expect(&mut running.client().await, &exchanges).await;
}

#[tokio::test]
async fn tls_is_required_as_on_the_redis_listener() {
    let dir = tempfile::tempdir().unwrap();
    let config = RedisConfig {
        door: Some(TlsGate::new(listener_certificates(dir.path()), false)),
        ..RedisConfig::default()
    };
    let running = sentinel(config, true).await;
    let mut secure = tls::connect(&running, dir.path()).await;
    tls::say(&mut secure, b"PING\r\nQUIT\r\n", b"+PONG\r\n+OK\r\n").await;
    let rejection = [("PING", "-ERR this port requires TLS")];
    expect(&mut running.client().await, &rejection).await;
}
