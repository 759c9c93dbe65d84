//! Tests that a user with a `keyspace=` rule cannot see or change other keyspaces.

use rkv_resp::acl::Account;
use rkv_ring::Slot;

use super::acl::account;
use super::*;

/// Starts a server whose database 0 holds the key `hidden`, and returns a client of `root`.
async fn running() -> (Running, Client) {
    let bound = account(">pw ~* &* +@all keyspace=orders");
    let at_home = |account: Account| Account {
        keyspace: Some("orders".to_owned()),
        ..account
    };
    let config = RedisConfig {
        users: [
            ("root".to_owned(), "pw".into()),
            ("bound".to_owned(), bound.clone()),
            ("resident".to_owned(), at_home(bound)),
            ("guest".to_owned(), account(">pw +ping")),
        ]
        .into(),
        databases: Some(vec!["default".to_owned(), "orders".to_owned()]),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut root = login(&running, "root").await;
    assert_eq!(root.say("SET hidden value").await, ["+OK"]);
    (running, root)
}

async fn login(running: &Running, user: &str) -> Client {
    let mut client = running.client().await;
    assert_eq!(client.say(&format!("AUTH {user} pw")).await, ["+OK"]);
    client
}

async fn assert_denied(client: &mut Client, lines: &[&str]) {
    let replies = client.say(&lines.join("\n")).await;
    let pairs = lines.iter().zip(replies);
    let allowed = Vec::from_iter(pairs.filter(|(_, reply)| !reply.starts_with("-NOPERM")));
    assert!(allowed.is_empty(), "{allowed:?}");
}

#[tokio::test]
async fn slot_commands_stay_in_the_allowed_keyspace() {
    let (running, _root) = running().await;
    let mut client = login(&running, "bound").await;
    let slot = Slot::of(b"hidden").0;
    let list = format!("CLUSTER GETKEYSINSLOT {slot} 10");
    let count = format!("CLUSTER COUNTKEYSINSLOT {slot}");
    assert_denied(&mut client, &[&list, &count, "WATCH hidden"]).await;
    let lines = format!("SELECT 1\nSET {{hidden}}1 x\n{list}\n{count}");
    assert_eq!(
        client.say(&lines).await,
        ["+OK", "+OK", "['{hidden}1']", "1"]
    );
}

#[tokio::test]
async fn queued_commands_are_authorised_again_at_exec() {
    let (running, _root) = running().await;
    for switch in ["AUTH bound pw", "HELLO 2 AUTH bound pw", "AUTH guest pw"] {
        let mut client = login(&running, "resident").await;
        let lines = format!("MULTI\n{switch}\nDEL hidden\nSET hidden x\nEXEC");
        let exec = client.say(&lines).await.remove(4);
        assert_eq!(exec.matches("-NOPERM").count(), 2, "{switch}: {exec}");
    }
}

#[tokio::test]
async fn commands_that_span_keyspaces_are_denied() {
    let (running, _root) = running().await;
    let mut client = login(&running, "resident").await;
    let lines = [
        "FLUSHALL",
        "SLOWLOG GET",
        "SLOWLOG RESET",
        "ACL LOG",
        "CONFIG SET notify-keyspace-events KEA",
        "CONFIG RESETSTAT",
        "SCRIPT FLUSH",
        "SCRIPT KILL",
        "PUBLISH __keyevent@0__:expired hidden",
        "PUBLISH __keyspace@0__:hidden del",
    ];
    assert_denied(&mut client, &lines).await;
}

#[tokio::test]
async fn clients_of_other_users_are_neither_listed_nor_killed() {
    let (running, mut root) = running().await;
    let _same_user = login(&running, "resident").await;
    let mut client = login(&running, "resident").await;
    let replies = client.say("CLIENT LIST\nCLIENT KILL USER root").await;
    assert_eq!(replies[0].matches("user=resident").count(), 2);
    assert!(!replies[0].contains("user=root"), "{}", replies[0]);
    assert_eq!(replies[1], "0");
    assert_eq!(root.say("CLIENT KILL USER resident").await, ["2"]);
}

#[tokio::test]
async fn subscriptions_to_events_of_other_keyspaces_are_hidden() {
    let (running, mut root) = running().await;
    let mut subscriber = login(&running, "root").await;
    for channel in ["__keyspace@0__:hidden", "__keyspace@1__:own", "news"] {
        subscriber.say(&format!("SUBSCRIBE {channel}")).await;
    }
    let lines = "PUBSUB CHANNELS\nPUBSUB NUMSUB __keyspace@0__:hidden news";
    let expected = [
        "['__keyspace@1__:own' 'news']",
        "['__keyspace@0__:hidden' 0 'news' 1]",
    ];
    let mut client = login(&running, "bound").await;
    assert_eq!(client.say(lines).await, expected);
    client.say("SELECT 1").await;
    assert_eq!(client.say(lines).await, expected);
    client.say("AUTH root pw").await;
    assert_eq!(client.say(lines).await, root.say(lines).await);
    assert!(root.say(lines).await[0].contains("hidden"));
}
