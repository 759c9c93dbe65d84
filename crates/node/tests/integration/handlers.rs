//! Tests typed services, calls with quorums and coverage calls on an in-process cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rkv_client::{CallOptions, Client, Coverage, CoverageOptions, Error, Vnodes};
use rkv_node::{Bytes, Entries, Handler, HandlerError, Node, Partition};
use serde::{Deserialize, Serialize};

use crate::support::{Max, TIMEOUT};

const DOCUMENTS: u32 = 60;

#[derive(Serialize, Deserialize)]
enum Command {
    /// Writes the keys `a{key}` and `b{key}`.
    Put(u32),
    Get,
    Delete,
    Panic,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Keys,
    Partitions,
    Panic,
}

struct Pairs {
    partition: Partition,
    /// The init argument: the number of pages that all handlers have evaluated.
    pages: Arc<AtomicUsize>,
}

impl Handler for Pairs {
    type Value = u32;
    type Command = Command;
    type Reply = Option<u32>;
    type Query = Query;
    type Item = String;

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u32>,
        command: Command,
    ) -> Result<Option<u32>, HandlerError> {
        assert_eq!(entries.partition(), self.partition);
        assert!(entries.unix_ms() > 0 && entries.node().as_str().starts_with("node"));
        let tag = String::from_utf8_lossy(entries.key());
        let keys = ["a", "b"].map(|name| format!("{name}{{{tag}}}"));
        for key in &keys {
            match command {
                Command::Put(value) => entries.put(key, &value)?,
                Command::Delete | Command::Panic => entries.delete(key)?,
                Command::Get => {}
            }
        }
        assert!(!matches!(command, Command::Panic), "on request");
        entries.get(&keys[0])
    }

    fn handle_coverage(
        &mut self,
        query: Query,
        page: Vec<(Bytes, u32)>,
    ) -> Result<Vec<String>, HandlerError> {
        self.pages.fetch_add(1, Ordering::Relaxed);
        let key = |(key, _): &(Bytes, u32)| String::from_utf8_lossy(key).into_owned();
        match query {
            Query::Keys => Ok(page.iter().map(key).collect()),
            Query::Partitions => Ok(vec![self.partition.to_string()]),
            Query::Panic => panic!("on request"),
        }
    }
}

async fn collect<T: Ord>(mut coverage: Coverage<T>) -> Result<Vec<T>, Error> {
    let mut items = Vec::new();
    while let Some(item) = coverage.next().await {
        match item {
            Ok(item) => items.push(item),
            Err(error) => {
                assert!(coverage.next().await.is_none(), "an error ends the stream");
                return Err(error);
            }
        }
    }
    items.sort();
    Ok(items)
}

fn keys(names: &[&str]) -> Vec<String> {
    let of = |number| names.iter().map(move |name| format!("{name}{{{number}}}"));
    Vec::from_iter(BTreeSet::from_iter((0..DOCUMENTS).flat_map(of)))
}

fn reason<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Invalid { reason, .. } | Error::Refused(reason)) => reason,
        other => panic!("{other:?} is not a rejection"),
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn handler_serves_quorum_calls_and_coverage_while_nodes_fail_and_join() {
    let pages = Arc::new(AtomicUsize::new(0));
    let argument = pages.clone();
    let node = Node::default()
        .vnodes("pairs", move |partition| Pairs {
            partition,
            pages: argument.clone(),
        })
        .merging::<Max>("max")
        .machine::<Max>("led");
    let mut cluster = node.test_cluster(3).await.unwrap();
    let client = Client::builder().seeds(cluster.seeds()).timeout(TIMEOUT);
    let client = client.build().await.unwrap();
    let pairs = client.vnodes::<Pairs>("pairs");

    check_quorum_calls(&pairs).await;
    for number in 0..DOCUMENTS {
        let reply = pairs.call(number.to_string(), Command::Put(number)).await;
        assert_eq!(reply, Ok(Some(number)));
    }
    check_errors(&client, &pairs).await;
    check_merging_machine(&client).await;
    let partitions = collect(pairs.coverage("", Query::Partitions))
        .await
        .unwrap();
    let numbers = (0..partitions.len()).map(|number| number.to_string());
    assert_eq!(partitions, Vec::from_iter(BTreeSet::from_iter(numbers)));
    assert!(partitions.len() >= 8 && partitions.len().is_power_of_two());
    assert!(pages.load(Ordering::Relaxed) >= partitions.len());
    assert_eq!(
        collect(pairs.coverage("b", Query::Keys)).await,
        Ok(keys(&["b"]))
    );

    // One stream spans the handoffs of a join and the failure of a node.
    let small = CoverageOptions::default().page_size(1);
    let mut stream = pairs.coverage_with("", Query::Keys, &small);
    let mut seen = vec![stream.next().await.unwrap().unwrap()];
    cluster.add().await.unwrap();
    for _ in 0..DOCUMENTS / 2 {
        seen.push(stream.next().await.unwrap().unwrap());
    }
    cluster.kill(0).await.unwrap();
    seen.extend(collect(stream).await.unwrap());
    seen.sort();
    assert_eq!(seen, keys(&["a", "b"]));

    cluster.kill(1).await.unwrap();
    let brief = CoverageOptions::default().timeout(Duration::from_millis(500));
    let error = collect(pairs.coverage_with("", Query::Keys, &brief)).await;
    assert!(error.as_ref().is_err_and(Error::is_retryable), "{error:?}");
    let one_replica = CoverageOptions::default().r(1);
    let found = collect(pairs.coverage_with("a", Query::Keys, &one_replica)).await;
    assert_eq!(found, Ok(keys(&["a"])));
}

#[tokio::test]
async fn panic_in_a_factory_fails_only_the_calls_of_its_partition() {
    let node = Node::default().vnodes("pairs", |partition| {
        assert_ne!(partition, Partition(0), "in the factory");
        let pages = Arc::default();
        Pairs { partition, pages }
    });
    let cluster = node.test_cluster(1).await.unwrap();
    let pairs = cluster.client().await.unwrap().vnodes::<Pairs>("pairs");
    let in_slot_zero = "06S";
    assert!(reason(pairs.call(in_slot_zero, Command::Get).await).contains("in the factory"));
    assert_eq!(pairs.call("k", Command::Put(1)).await, Ok(Some(1)));
}

async fn check_quorum_calls(pairs: &Vnodes<Pairs>) {
    let quorum = |n, w| CallOptions::default().n(n).w(w).timeout(TIMEOUT);
    let each = async |command, n, w| {
        let replies = pairs.call_each("k", command, &quorum(n, w)).await.unwrap();
        let nodes: BTreeSet<_> = replies.iter().map(|(_, node, _)| node).collect();
        assert_eq!(nodes.len(), replies.len(), "one reply for each node");
        Vec::from_iter(replies.iter().map(|(reply, ..)| *reply))
    };
    assert_eq!(each(Command::Get, 3, 2).await, [None; 2]);
    assert_eq!(each(Command::Put(1), 3, 3).await, [Some(1); 3]);
    assert_eq!(each(Command::Get, 2, 2).await, [Some(1); 2]);

    let put = pairs.call_with("k", Command::Put(2), &quorum(3, 3)).await;
    assert_eq!(put.unwrap().0, Some(2));
    assert_eq!(each(Command::Get, 3, 3).await, [Some(2); 3]);
    let put = pairs.call_with("k", Command::Put(3), &quorum(1, 1)).await;
    let first = pairs.call_each("k", Command::Get, &quorum(1, 1)).await;
    assert_eq!(first.unwrap(), [put.unwrap()]);

    let deadline = Instant::now() + TIMEOUT;
    // The delete can lose to a put of the same millisecond.
    while each(Command::Get, 3, 3).await != [None; 3] {
        assert!(Instant::now() < deadline);
        assert_eq!(each(Command::Delete, 3, 3).await, [None; 3]);
    }
}

async fn check_errors(client: &Client, pairs: &Vnodes<Pairs>) {
    let (options, coverage) = (CallOptions::default(), CoverageOptions::default());
    for bad in [
        options.n(0),
        options.n(4),
        options.w(259),
        options.n(1).w(2),
    ] {
        let once = pairs.call_with("k", Command::Get, &bad).await;
        let each = pairs.call_each("k", Command::Get, &bad).await;
        assert_eq!([reason(once), reason(each)], ["bad_quorum"; 2]);
    }
    let no_time = options.timeout(Duration::ZERO);
    let timed_out = pairs.call_with("k", Command::Get, &no_time).await;
    assert_eq!(reason(timed_out), "bad_timeout");
    let too_many = collect(pairs.coverage_with("", Query::Keys, &coverage.r(4))).await;
    assert_eq!(reason(too_many), "bad_quorum");

    assert!(reason(pairs.call("0", Command::Panic).await).contains("on request"));
    assert!(reason(pairs.call_each("0", Command::Panic, &options).await).contains("on request"));
    assert!(reason(collect(pairs.coverage("", Query::Panic)).await).contains("on request"));
    assert_eq!(pairs.call("0", Command::Get).await, Ok(Some(0)));
    for (service, cause) in [
        ("nobody", "no_such_service"),
        ("led", "unsupported"),
        ("ping", "does not support coverage"),
        ("pairs", "cannot decode the query"),
    ] {
        let raw = client.service().coverage(service, "", "junk", &coverage);
        assert!(reason(collect(raw).await).contains(cause), "{service}");
    }
    let service = client.service();
    let pongs = service.call_each("ping", "k", "1", &options.w(3)).await;
    assert_eq!(
        Vec::from_iter(pongs.unwrap().iter().map(|it| &it.0)),
        ["2"; 3]
    );
}

async fn check_merging_machine(client: &Client) {
    let states = [("ada", 1), ("alan", 2), ("grace", 3)];
    let max = client.machines::<Max>("max");
    for (key, number) in states {
        max.at(key).write(number).await.unwrap();
    }
    let options = CoverageOptions::default();
    let found = collect(client.service().query_all::<Max>("max", "a", (), &options)).await;
    assert_eq!(found, Ok(vec![("ada".into(), 1), ("alan".into(), 2)]));
}
