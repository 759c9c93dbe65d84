//! Tests of ACL SETUSER, ACL DELUSER and CONFIG SET `requirepass`.

use super::acl::account;
use super::sentinel::expect;
use super::*;

/// Creates the user `ann` with these rules, and returns a connection that has logged in as it.
async fn log_in(running: &Running, rules: &str) -> Client {
    let mut client = running.client().await;
    let lines = format!("ACL SETUSER ann reset on >hers {rules}\nAUTH ann hers");
    assert_eq!(client.say(&lines).await, ["+OK", "+OK"]);
    client
}

pub(super) async fn is_closed(client: &mut Client) -> bool {
    let reply = tokio::time::timeout(Duration::from_secs(60), client.reply());
    reply.await == Ok(None)
}

#[tokio::test]
async fn changes_apply_to_the_next_request_of_open_connections() {
    let running = memory().await;
    let (mut admin, mut ann) = (
        running.client().await,
        log_in(&running, "~* &* +@all").await,
    );
    for (change, request, expected) in [
        ("on", "SET a 1", "+OK"),
        ("-set", "SET a 2", "-NOPERM"),
        ("resetkeys %R~a", "GET a", "'1'"),
        ("on", "DEL a", "-NOPERM"),
        ("(+del ~a)", "DEL a", "1"),
        ("keyspace=orders", "GET a", "-NOPERM"),
        // As in Redis, this prevents only new logins.
        ("off", "PING", "+PONG"),
        ("off", "AUTH ann hers", "-WRONGPASS"),
        ("on >new <hers", "AUTH ann hers", "-WRONGPASS"),
        ("on", "AUTH ann new", "+OK"),
    ] {
        expect(&mut admin, &[(&format!("ACL SETUSER ann {change}"), "+OK")]).await;
        expect(&mut ann, &[(request, expected)]).await;
    }
    let invalid = [
        ("ACL SETUSER ann off +nosuch", "-ERR Error in ACL SETUSER"),
        ("ACL SETUSER bob on +nosuch", "-ERR Error in ACL SETUSER"),
        ("ACL DELUSER ann default", "-ERR The 'default' user cannot"),
        ("ACL USERS", "['ann' 'default']"),
        ("ACL GETUSER ann", "['flags' ['on']"),
    ];
    expect(&mut admin, &invalid).await;
    let own = admin.say("GET a\nACL SETUSER default -get\nGET a").await;
    assert!(own[0] == "nil" && own[2].starts_with("-NOPERM"), "{own:?}");
}

#[tokio::test]
async fn deleting_a_user_closes_its_connections() {
    let running = memory().await;
    let (mut admin, mut idle) = (running.client().await, log_in(&running, "+ping").await);
    let recreate = "ACL DELUSER ann bob\nACL SETUSER ann on >hers +ping";
    assert_eq!(admin.say(recreate).await, ["1", "+OK"]);
    assert!(is_closed(&mut idle).await);

    let mut ann = log_in(&running, "~* &* +@all").await;
    ann.send("ACL DELUSER ann\nSET a 1").await;
    assert_eq!(ann.reply().await, Some(Reply::Integer(1)));
    assert!(is_closed(&mut ann).await);
    assert_eq!(admin.say("GET a").await, ["nil"]);
}

#[tokio::test]
async fn subscribers_and_monitors_are_closed_only_if_they_lose_the_permission() {
    let running = memory().await;
    let mut admin = running.client().await;
    for (request, harmless, revoking) in [
        ("SUBSCRIBE a1", "resetchannels &a1", "resetchannels &a2"),
        ("SSUBSCRIBE a1", "resetchannels (&a?)", "clearselectors"),
        ("PSUBSCRIBE a*", "resetchannels &a*", "resetchannels &a**"),
        ("MONITOR", "-get", "-monitor"),
        ("MONITOR", "-get", "keyspace=default"),
    ] {
        let mut ann = log_in(&running, "&* +@all").await;
        ann.say(request).await;
        admin.say(&format!("ACL SETUSER ann {harmless}")).await;
        ann.send("PING").await;
        assert!(ann.reply().await.is_some(), "{request}");
        admin.say(&format!("ACL SETUSER ann {revoking}")).await;
        let rest = async { while ann.reply().await.is_some() {} };
        let closed = tokio::time::timeout(Duration::from_secs(60), rest).await;
        assert!(closed.is_ok(), "{request}");
    }
}

#[tokio::test]
async fn restricted_users_cannot_change_users_or_see_hashes() {
    let config = RedisConfig {
        password: Some("secret".to_owned()),
        users: [
            ("keys".to_owned(), account(">pw ~a* &* +@all")),
            ("bound".to_owned(), account(">pw ~* &* +@all keyspace=a")),
            ("root".to_owned(), account(">pw ~* &* +@all")),
        ]
        .into(),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    let list = client.say("AUTH root pw\nACL SETUSER default >x\nACL LIST");
    let list = list.await.remove(2);
    let hash_of_x = "#2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    assert!(list.contains(hash_of_x), "{list}");
    assert_eq!(list.matches('#').count(), 1, "{list}");
    for user in ["keys", "bound"] {
        let exchanges = [
            (&*format!("AUTH {user} pw"), "+OK"),
            ("ACL SETUSER new on >pw ~* &* +@all", "-NOPERM"),
            ("ACL DELUSER root", "-NOPERM"),
            ("CONFIG SET requirepass mine", "-NOPERM"),
            ("ACL GETUSER default", "['flags' ['on'] 'passwords' []"),
        ];
        expect(&mut client, &exchanges).await;
    }
    let log = client.say("AUTH root pw\nACL LOG").await.remove(1);
    assert!(log.contains("'acl|setuser' 'username' 'keys'"), "{log}");
}

#[tokio::test]
async fn requirepass_applies_to_new_logins() {
    let running = memory().await;
    let mut admin = running.client().await;
    let set = admin
        .say("CONFIG SET requirepass one\nAUTH two\nPING")
        .await;
    assert!(set[1].starts_with("-WRONGPASS") && set[2] == "+PONG");
    let exchanges = [
        ("PING", "-NOAUTH"),
        ("AUTH one", "+OK"),
        ("CONFIG GET requirepass", "['requirepass' '']"),
        ("CONFIG SET requirepass two hz x", "-ERR CONFIG SET failed"),
        ("RESET", "+RESET"),
        ("PING", "-NOAUTH"),
        ("AUTH one", "+OK"),
        ("CONFIG SET requirepass \"\"", "+OK"),
        ("AUTH one", "-ERR AUTH <password> called without"),
    ];
    expect(&mut running.client().await, &exchanges).await;
    assert_eq!(running.client().await.say("PING").await, ["+PONG"]);
}

#[tokio::test]
async fn genpass_returns_one_digit_for_four_bits() {
    let running = memory().await;
    let requests = "ACL GENPASS\nACL GENPASS\nACL GENPASS 5\nACL GENPASS 0\nACL GENPASS 4097";
    let replies = running.client().await.say(requests).await;
    let digits = |at: usize| replies[at].chars().filter(char::is_ascii_hexdigit).count();
    assert_eq!([digits(0), digits(2)], [64, 2]);
    assert_ne!(replies[0], replies[1]);
    assert!(replies[3..].iter().all(|it| it.starts_with("-ERR ACL")));
}
