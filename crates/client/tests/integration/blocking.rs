//! Tests the blocking client.

use std::time::Duration;

use rkv_client::redis::{Event, Value};
use rkv_client::{Client, Error, Policy, TestCluster, blocking};

use crate::support::{LONG, reason};

#[test]
fn blocking_client_works_on_plain_threads_and_fails_within_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(TestCluster::start(1)).unwrap();
    let builder = Client::builder().seeds(cluster.seeds()).timeout(LONG);
    let client = builder.build_blocking().unwrap();
    assert_eq!(client.put_many([("a", "1"), ("b", "2")]), [Ok(()), Ok(())]);
    client.delete("b").unwrap();
    assert_eq!(client.get("a"), Ok(Some("1".into())));
    assert!(client.scan("*").eq([Ok("a".into())]));
    assert_eq!(client.block_on(client.as_async().ping(1)), Ok(2));

    let numbers = client.strong::<i64>("strong");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| numbers.update("n", |n| *n += 1).unwrap());
        }
    });
    let redis = client.keyspace("strong").redis();
    let results = redis.watch(["n"]).unwrap().exec([["INCR", "n"]]);
    assert_eq!(results, Ok(Some(vec![Ok(Value::Int(5))])));
    let mut news = redis.subscribe(["news"]).unwrap();
    redis.publish("news", "hello").unwrap();
    assert!(matches!(news.next(), Some(Ok(Event::Message(it))) if it.payload == "hello"));

    assert_eq!(redis.query(["GET", "n"]), Ok(Some(5_u8)));
    assert!(matches!(
        redis.query::<bool>(["GET", "n"]),
        Err(Error::Value(_))
    ));
    assert!(matches!(
        redis.query::<bool>(["INCR", "n"]),
        Err(Error::Unknown(_))
    ));

    drop(client.lock("job", LONG, LONG).unwrap());
    let lock = client.try_lock("job", LONG).unwrap().unwrap();
    let nested = numbers.update("n", |_| client.get("a")).unwrap();
    assert_eq!(reason(nested), "cannot_block");
    runtime.block_on(async move {
        assert_eq!(
            reason(blocking::Client::connect(cluster.seeds())),
            "cannot_block"
        );
        assert_eq!(reason(client.get("a")), "cannot_block");
        assert_eq!(reason(client.get_many(["a"]).remove(0)), "cannot_block");
        assert_eq!(reason(news.next().unwrap()), "cannot_block");
        assert_eq!(news.next(), None);
        drop((lock, news, redis, numbers, client));
    });
}

#[test]
fn blocking_client_creates_and_watches_a_keyspace() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(TestCluster::start(1)).unwrap();
    let builder = Client::builder().seeds(cluster.seeds()).timeout(LONG);
    let orders = builder.build_blocking().unwrap().keyspace("orders");
    let policy = Policy::default().change_retention(LONG);
    assert_eq!(orders.create("orders", policy), Ok(true));
    let mut changes = orders.changes().prefix("user:").start().unwrap();
    let brief = Duration::from_millis(1);
    assert!(matches!(
        changes.next_within(brief),
        Some(Err(Error::Timeout(_)))
    ));
    orders.put("other", "1").unwrap();
    orders.put("user:ann", "1").unwrap();
    let batch = changes.find(|it| !it.as_ref().unwrap().changes.is_empty());
    assert!(format!("{batch:?}").contains("user:ann"), "{batch:?}");
}
