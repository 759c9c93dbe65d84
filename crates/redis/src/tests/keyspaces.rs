//! Tests that each connection uses the keyspace that it selected.

use super::*;
use rkv_resp::acl::Account;

fn config() -> RedisConfig {
    RedisConfig {
        databases: Some(["default", "orders", "later"].map(str::to_owned).into()),
        ..RedisConfig::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn databases_map_to_separate_keyspaces() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let running = start(kind, config(), NodeLimits::default()).await;
        let mut client = running.client().await;
        let lines = "SET k 0\nSELECT 1\nGET k\nSET k 1\nSET only 1\nGET k\nSELECT 0\nGET k\nGET only\n\
                     RKV.USE orders\nMGET k only\nDBSIZE\nSELECT 2\nRKV.USE none\nSELECT 9\nGET k";
        let missing = |name: &str| {
            format!("-ERR there is no keyspace '{name}': `rkv keyspace list` has them all")
        };
        let (later, none) = (missing("later"), missing("none"));
        let expected = [
            "+OK",
            "+OK",
            "nil",
            "+OK",
            "+OK",
            "'1'",
            "+OK",
            "'0'",
            "nil",
            "+OK",
            "['1' '1']",
            "2",
            &later,
            &none,
            "-ERR DB index is out of range",
            "'1'",
        ];
        assert_eq!(client.say(lines).await, expected, "{kind}");
        let mut other = running.client().await;
        assert_eq!(other.say("RANDOMKEY\nDBSIZE").await, ["'k'", "1"], "{kind}");
        let multi = "MULTI\nSELECT 1\nGET only\nSELECT 0\nGET only\nEXEC";
        let replies = other.say(multi).await;
        assert_eq!(replies[5], "[+OK '1' +OK nil]", "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_starts_in_home_keyspace() {
    let ann = Account {
        keyspace: Some("orders".to_owned()),
        ..Account::from("hers")
    };
    let config = RedisConfig {
        users: [("ann".to_owned(), ann), ("bob".to_owned(), "his".into())].into(),
        ..config()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    let lines = "AUTH ann hers\nSET k 1\nAUTH bob his\nGET k\nSELECT 1\nGET k\nAUTH ann hers\nGET k\nSELECT 0\nGET k";
    let expected = [
        "+OK", "+OK", "+OK", "nil", "+OK", "'1'", "+OK", "'1'", "+OK", "'1'",
    ];
    assert_eq!(client.say(lines).await, expected);
}
