//! Tests of repeated failed logins, and of configured users that change.

use std::time::Instant;

use super::acl::account;
use super::sentinel::{expect, start_both};
use super::users::is_closed;
use super::*;

fn with_users(users: &[(&str, &str)]) -> RedisConfig {
    let user = |(name, rules): &(&str, &str)| (name.to_string(), account(rules));
    RedisConfig {
        password: Some("secret".to_owned()),
        users: users.iter().map(user).collect(),
        ..RedisConfig::default()
    }
}

#[tokio::test]
async fn pipelined_failures_are_delayed_on_both_listeners() {
    let (mut running, sentinel) = start_both(with_users(&[]), true).await;
    let start = Instant::now();
    // The listeners share one allowance.
    for (addr, pairs, min_ms) in [(running.addr, 12, 400), (sentinel, 2, 800)] {
        running.addr = addr;
        let mut client = running.client().await;
        let pair = |n| format!("AUTH a{pairs}-{n}\nHELLO 2 AUTH default b{pairs}-{n}\n");
        let guesses: String = (0..pairs).map(pair).collect();
        let mut replies = client.say(&(guesses + "AUTH secret")).await;
        assert_eq!(replies.pop().unwrap(), "+OK");
        assert!(
            replies.iter().all(|it| it.starts_with("-WRONGPASS")),
            "{replies:?}"
        );
        assert!(start.elapsed() >= Duration::from_millis(min_ms));
    }
}

#[tokio::test]
async fn connections_are_attributed_to_the_password_of_their_last_login() {
    let config = with_users(&[("ann", ">old >new ~* &* +@all")]);
    let handle = config.handle.clone();
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    for (command, expected) in [
        ("AUTH ann old", "redis.users.ann.1"),
        ("AUTH ann wrong", "redis.users.ann.1"),
        ("AUTH ann new", "redis.users.ann.2"),
        ("ACL SETUSER ann <old", "redis.users.ann.1"),
        ("AUTH secret", "redis.password"),
        ("RESET", ""),
    ] {
        client.say(command).await;
        let data = handle.data().unwrap();
        let (names, uses) = (data.password_names(), data.logins().usage.uses());
        let open = uses.iter().filter(|it| it.connections > 0);
        let open: String = open.map(|it| names[&it.secret].as_str()).collect();
        assert_eq!(open, expected, "{command}");
    }
}

#[tokio::test]
async fn reconfiguration_changes_the_users_of_open_connections() {
    let config = with_users(&[("ann", ">hers ~* +@all"), ("bob", ">his ~* +@all")]);
    let handle = config.handle.clone();
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let (mut ann, mut bob) = (running.client().await, running.client().await);
    expect(&mut ann, &[("AUTH ann hers", "+OK"), ("SET a 1", "+OK")]).await;
    expect(&mut bob, &[("AUTH bob his", "+OK")]).await;
    handle.reconfigure(RedisConfig {
        secondary_password: Some("next".to_owned()),
        ..with_users(&[("ann", ">new ~* +get"), ("cat", ">its +ping")])
    });
    assert!(is_closed(&mut bob).await);
    let exchanges = [
        ("GET a", "'1'"),
        ("SET a 2", "-NOPERM"),
        ("AUTH ann hers", "-WRONGPASS"),
        ("AUTH ann new", "+OK"),
        ("AUTH bob his", "-WRONGPASS"),
        ("AUTH cat its", "+OK"),
        ("AUTH secret", "+OK"),
        ("AUTH next", "+OK"),
    ];
    expect(&mut ann, &exchanges).await;
}

#[tokio::test]
async fn reconfiguration_before_the_start_is_not_lost() {
    let config = RedisConfig::default();
    config.handle.reconfigure(RedisConfig {
        connections: 7,
        ..with_users(&[])
    });
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let mut client = running.client().await;
    expect(&mut client, &[("PING", "-NOAUTH"), ("AUTH secret", "+OK")]).await;
    assert!(client.say("CONFIG GET maxclients").await[0].contains("'7'"));
}
