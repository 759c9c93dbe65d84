//! Tests that ACL rules are enforced.

use rkv_resp::acl::User;

use super::*;
use rkv_resp::acl::Account;

pub(super) fn account(rules: &str) -> Account {
    let user = User::parse(rules).unwrap();
    Account {
        passwords: user.passwords,
        password_hashes: user.password_hashes,
        needs_no_password: user.needs_no_password,
        is_off: user.is_off,
        keyspace: None,
        rules: Some(Arc::new(user.rules)),
    }
}

async fn running() -> Running {
    let ann = "on >hers ~cache:* %R~shared:* &news.* +get +set +mget +multi +exec +publish +subscribe +select +@hash +rkv.get \
               +acl|whoami keyspace=default";
    let config = RedisConfig {
        users: [
            ("ann".to_owned(), account(ann)),
            ("default".to_owned(), account("nopass +ping +auth")),
            ("root".to_owned(), "all".into()),
        ]
        .into(),
        databases: Some(vec!["default".to_owned(), "orders".to_owned()]),
        ..RedisConfig::default()
    };
    start(BackendKind::Memory, config, NodeLimits::default()).await
}

const COMMAND: &str = "-NOPERM this user has no permissions to run the";
const KEY: &str =
    "-NOPERM this user has no permissions to access one of the keys used as arguments";
const CHANNEL: &str =
    "-NOPERM this user has no permissions to access one of the channels used as arguments";

#[tokio::test]
async fn user_is_limited_to_acl_rules() {
    let running = running().await;
    let mut client = running.client().await;
    for (line, expected) in [
        ("PING", "+PONG"),
        ("GET cache:1", &format!("{COMMAND} 'get' command")),
        (
            "AUTH ann his",
            "-WRONGPASS invalid username-password pair or user is disabled.",
        ),
        ("AUTH ann hers", "+OK"),
        ("ACL WHOAMI", "'ann'"),
        ("SET cache:1 x", "+OK"),
        ("GET cache:1", "'x'"),
        ("GET other", KEY),
        ("MGET cache:1 other", KEY),
        ("GET shared:1", "nil"),
        ("SET shared:1 x", KEY),
        ("HSET cache:h a 1", "1"),
        ("HGET other a", KEY),
        ("DEL cache:1", &format!("{COMMAND} 'del' command")),
        ("ACL LIST", &format!("{COMMAND} 'acl|list' command")),
        ("RKV.GET other", KEY),
        ("RKV.PUT cache:1 y", &format!("{COMMAND} 'rkv.put' command")),
        (
            "RKV.GET cache:1 KEYSPACE orders",
            "-NOPERM this user has no permissions to access the keyspace 'orders'",
        ),
        (
            "SELECT 1",
            "-NOPERM this user has no permissions to access the keyspace 'orders'",
        ),
        ("PUBLISH news.a x", "0"),
        ("PUBLISH other x", CHANNEL),
        ("SUBSCRIBE other", CHANNEL),
        (
            "NOSUCH",
            "-ERR unknown command 'NOSUCH', with args beginning with: ",
        ),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
    ] {
        let reply = client.say(line).await.remove(0);
        assert_eq!(reply, expected, "{line}");
    }
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    let multi = client
        .say("MULTI\nSET cache:1 y\nGET other\nEXEC\nGET cache:1")
        .await;
    assert_eq!(multi, ["+OK", "+QUEUED", KEY, aborted, "'x'"]);
    let again = client.say("RESET\nGET cache:1").await;
    assert!(again[1].starts_with(COMMAND), "{again:?}");
}

#[tokio::test]
async fn acl_commands_report_users_and_denials() {
    let running = running().await;
    let mut client = running.client().await;
    client
        .say("AUTH ann hers\nGET other\nGET other\nMULTI\nDEL a\nEXEC")
        .await;
    let replies = client
        .say("AUTH root all\nACL USERS\nACL LIST\nACL GETUSER ann\nACL GETUSER bob")
        .await;
    assert_eq!(replies[1], "['ann' 'default' 'root']");
    assert!(
        replies[2].contains("'user root on ~* &* +@all'"),
        "{}",
        replies[2]
    );
    assert!(
        replies[2].contains("'user default on nopass resetchannels -@all +ping +auth'"),
        "{}",
        replies[2]
    );
    assert!(
        replies[3].contains("'keys' '~cache:* %R~shared:*'"),
        "{}",
        replies[3]
    );
    assert_eq!(replies[4], "nil");
    let log = client.say("ACL LOG").await.remove(0);
    assert_eq!(log.matches("'reason'").count(), 2, "{log}");
    assert!(
        log.contains(
            "'count' 2 'reason' 'key' 'context' 'toplevel' 'object' 'other' 'username' 'ann'"
        ),
        "{log}"
    );
    assert!(log.contains("'context' 'multi' 'object' 'del'"), "{log}");
    let dry = client
        .say("ACL DRYRUN ann get cache:1\nACL DRYRUN ann get other\nACL DRYRUN bob get a\nACL DRYRUN ann nosuch a\nACL LOG RESET\nACL LOG")
        .await;
    let key = "'This user has no permissions to access the 'other' key'";
    assert_eq!(dry[..2], ["+OK", key]);
    assert_eq!(
        dry[2..],
        [
            "-ERR User 'bob' not found",
            "-ERR Command 'nosuch' not found",
            "+OK",
            "[]"
        ]
    );
}
