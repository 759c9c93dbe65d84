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
    let guesses = "AUTH wrong\nHELLO 2 AUTH default wrong\n";
    let start = Instant::now();
    // The listeners share one allowance.
    for (addr, pairs, min_ms) in [(running.addr, 12, 400), (sentinel, 2, 800)] {
        running.addr = addr;
        let mut client = running.client().await;
        let mut replies = client.say(&(guesses.repeat(pairs) + "AUTH secret")).await;
        assert_eq!(replies.pop().unwrap(), "+OK");
        assert!(
            replies.iter().all(|it| it.starts_with("-WRONGPASS")),
            "{replies:?}"
        );
        assert!(start.elapsed() >= Duration::from_millis(min_ms));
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
