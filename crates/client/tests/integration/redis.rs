//! Tests Redis commands and subscriptions over the client's connection.

use std::time::Duration;

use futures::FutureExt;
use rkv_client::redis::{Event, Subscription, Value};
use rkv_client::{Client, Error, Policy, Redis, TestCluster};
use rkv_server::{FaultSwitches, Node, Settings};
use tokio::time::{sleep, timeout};

use crate::support::{LONG, patient_client, reason};

fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Redis { code, .. }) => code,
        other => panic!("{other:?}"),
    }
}

/// Waits until the INFO of a single node has this line.
async fn info_shows(redis: &Redis, line: &str) {
    let shown = async {
        loop {
            let info = redis.command(["INFO", "clients"]).await.unwrap();
            if info.as_str().unwrap().lines().any(|it| it == line) {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG, shown).await.expect(line);
}

async fn next<T>(subscription: &mut Subscription<T>) -> Event<T> {
    let event = timeout(LONG, subscription.next()).await;
    event.unwrap().unwrap().unwrap()
}

async fn next_message<T>(subscription: &mut Subscription<T>) -> T {
    loop {
        if let Event::Message(message) = next(subscription).await {
            return message;
        }
    }
}

#[tokio::test]
async fn commands_scripts_and_transactions_run_on_the_selected_keyspace() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let (eventual, redis) = (client.redis(), client.keyspace("strong").redis());
    eventual.command(("SET", "k", 1)).await.unwrap();
    assert_eq!(client.get("k").await, Ok(Some("1".into())));
    assert_eq!(redis.command(["GET", "k"]).await, Ok(Value::Nil));
    assert_eq!(code(eventual.command(["LPUSH", "list", "a"]).await), "ERR");
    assert_eq!(code(redis.command(["NONSENSE"]).await), "ERR");
    assert_eq!(
        code(
            client
                .keyspace("nowhere")
                .redis()
                .command(["GET", "k"])
                .await
        ),
        "ERR"
    );

    let large = vec![b'x'; 1 << 20];
    redis.command(("SET", "large", &large)).await.unwrap();
    assert!(redis.command(["GET", "large"]).await.unwrap().as_bytes() == Some(&large));
    let mut replies = redis.pipeline(vec![["INCR", "n"]; 2_000]).await.unwrap();
    assert_eq!(replies.pop(), Some(Ok(Value::Int(2_000))));

    let script = "return redis.call('INCRBY', KEYS[1], ARGV[1])";
    assert_eq!(
        redis.eval(script, &["n"], &[5]).await,
        Ok(Value::Int(2_005))
    );
    let script = "redis.call('SET', KEYS[1], 0) return redis.error_reply('TRYAGAIN no')";
    let failed = redis.eval(script, &["n"], &[""; 0]).await.unwrap_err();
    assert!(
        failed.was_maybe_applied() && !failed.is_retryable(),
        "{failed:?}"
    );

    let mut results = redis
        .transaction([["INCR", "n"], ["LPOP", "n"]])
        .await
        .unwrap();
    assert_eq!(code(results.remove(1)), "WRONGTYPE");
    assert_eq!(results, [Ok(Value::Int(1))]);
    let rejected = redis.transaction([["INCR", "n"], ["NONSENSE", "n"]]).await;
    assert!(rejected.unwrap_err().to_string().contains("NONSENSE"));

    let mut watch = redis.watch(["n"]).await.unwrap();
    assert_eq!(watch.command(["GET", "n"]).await.unwrap().as_int(), Some(1));
    redis.command(["INCR", "n"]).await.unwrap();
    assert_eq!(watch.exec([["DEL", "n"]]).await, Ok(None));
    let watch = redis.watch(["n"]).await.unwrap();
    assert_eq!(
        watch.exec([["INCR", "n"]]).await,
        Ok(Some(vec![Ok(Value::Int(3))]))
    );

    for command in ["MULTI", "SELECT 1", "SUBSCRIBE a", "AUTH a", "RESET", ""] {
        let command: Vec<&str> = command.split_whitespace().collect();
        assert_eq!(reason(redis.command(command).await), "bad_command");
    }
    for command in [
        "CONFIG SET slowlog-max-len 1",
        "CLIENT LIST",
        "ACL LIST",
        "SCRIPT FLUSH",
    ] {
        let command: Vec<&str> = command.split(' ').collect();
        assert_eq!(reason(redis.command(command).await), "no_permission");
    }
    info_shows(&redis, "connected_clients:1").await;
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn blocking_command_outlasts_the_timeout_and_ends_with_its_caller() {
    let cluster = TestCluster::start(1).await.unwrap();
    let redis = patient_client(&cluster).await.keyspace("strong").redis();
    let pop = |redis: Redis| tokio::spawn(async move { redis.command(("BLPOP", "q", 0)).await });
    assert_eq!(redis.command(("BLPOP", "q", 0.01)).await, Ok(Value::Nil));

    let cancelled = pop(redis.clone());
    info_shows(&redis, "blocked_clients:1").await;
    cancelled.abort();
    info_shows(&redis, "connected_clients:1").await;

    // A client whose runtime stops sends nothing more, like one whose process is killed.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let other = runtime.spawn(Client::connect(cluster.seeds())).await;
    let other = other.unwrap().unwrap().keyspace("strong").redis();
    let mut abandoned = Box::pin(other.command(("BLPOP", "q", 0)));
    tokio::select! {
        popped = &mut abandoned => panic!("{popped:?}"),
        () = info_shows(&redis, "blocked_clients:1") => runtime.shutdown_background(),
    }
    timeout(LONG / 2, info_shows(&redis, "connected_clients:1"))
        .await
        .unwrap();

    let waiting = pop(redis.within(Duration::from_secs(2)));
    info_shows(&redis, "blocked_clients:1").await;
    sleep(Duration::from_millis(2_200)).await;
    redis.command(["RPUSH", "q", "job"]).await.unwrap();
    let popped = waiting.await.unwrap().unwrap();
    assert_eq!(popped.as_array().unwrap()[1].as_str(), Some("job"));
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn subscriptions_report_a_gap_and_continue_after_a_node_failure() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    client.create("orders", Policy::default()).await.unwrap();
    let (redis, orders) = (client.redis(), client.strong::<i64>("orders"));
    orders.put("first", &1).await.unwrap();
    cluster.settled().await.unwrap();
    assert_eq!(reason(redis.keyspace_events("*").await), "not_strong");
    assert_eq!(code(redis.subscribe([""; 0]).await), "ERR");

    // Enough subscriptions to have some on the failing node and some elsewhere.
    let mut subscriptions = vec![redis.psubscribe(["n*"]).await.unwrap()];
    for _ in 0..15 {
        subscriptions.push(redis.subscribe(["other", "news"]).await.unwrap());
    }
    let mut events = orders.redis().keyspace_events("order:*").await.unwrap();
    for round in ["before", "after"] {
        assert_eq!(redis.publish("news", round).await, Ok(16));
        for (index, subscription) in subscriptions.iter_mut().enumerate() {
            let message = next_message(subscription).await;
            assert_eq!(
                (message.channel, message.payload),
                ("news".into(), round.into())
            );
            assert_eq!(message.pattern, (index == 0).then(|| "n*".into()));
        }
        // A write that is sent to a failed leader has an unknown outcome.
        orders.get("first").await.unwrap();
        orders.put("unrelated", &1).await.unwrap();
        orders
            .compare_and_swap("order:1", None, Some(&1))
            .await
            .unwrap();
        orders
            .compare_and_swap("order:1", Some(&1), None)
            .await
            .unwrap();
        for name in ["set", "del"] {
            let event = next_message(&mut events).await;
            assert_eq!((event.key, &*event.name), ("order:1".into(), name));
        }
        if round == "before" {
            // A loaded host can cause gaps of its own.
            for subscription in &mut subscriptions {
                while subscription.next().now_or_never().is_some() {}
            }
            while events.next().now_or_never().is_some() {}
            cluster.kill(0).await.unwrap();
            let gaps = futures::future::join_all(subscriptions.iter_mut().map(next));
            let (gaps, gap) = tokio::join!(gaps, next(&mut events));
            assert_eq!((gaps, gap), (vec![Event::Gap; 16], Event::Gap));
        }
    }
}

#[tokio::test]
async fn node_without_the_front_end_rejects_only_redis_calls() {
    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let settings = Settings::in_memory("node1".into(), dir.path().into(), address.clone());
    let node = Node::start(&settings, listener, FaultSwitches::default());
    let node = node.await.unwrap();
    let client = Client::builder().seeds([address]).timeout(LONG);
    let client = client.build().await.unwrap();
    assert_eq!(reason(client.redis().command(["PING"]).await), "no_redis");
    assert_eq!(
        client.put_many([("a", "1"), ("b", "2")]).await,
        [Ok(()), Ok(())]
    );
    assert_eq!(client.scan("a").next().await, Some(Ok("a".into())));
    node.kill().await.unwrap();
}
