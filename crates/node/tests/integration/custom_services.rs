//! Tests user-defined services and state machines on in-process clusters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use rkv_client::{Client, Error};
use rkv_node::{
    Answer, Bytes, Command, Context, Cx, Decision, Machine, Merged, Merging, Node, NodeName,
    Partition, Policy, Role, Service, ServiceId, Slot, Space, StoreKey, Vnode,
};
use serde::{Deserialize, Serialize};

/// A set of words, each with the time at which it was first written.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Words(BTreeMap<String, u64>);

impl Machine for Words {
    type Command = String;
    type Reply = u64;
    type Query = String;
    type Answer = Option<u64>;

    fn apply(&mut self, cx: &mut Cx<'_>, word: String) -> u64 {
        assert!(!cx.key().is_empty() && !cx.node().is_empty());
        *self.0.entry(word).or_insert_with(|| cx.unix_ms())
    }

    fn query(&self, word: String) -> Option<u64> {
        self.0.get(&word).copied()
    }

    fn check(&self, word: &String) -> Result<(), String> {
        (word != "no")
            .then_some(())
            .ok_or_else(|| "not that".to_owned())
    }
}

impl Merging for Words {
    fn merge(&mut self, other: Words) {
        for (word, at_ms) in other.0 {
            let first = self.0.entry(word).or_insert(at_ms);
            *first = at_ms.min(*first);
        }
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn merging_machine_survives_node_failures() {
    let node = Node::default().merging::<Words>("words");
    let mut cluster = node.test_cluster(3).await.unwrap();
    let client = Client::connect(cluster.seeds()).await.unwrap();
    let words = client.machines::<Words>("words");
    let written_ms = words.at("ada").write("yes".into()).await.unwrap();
    for killed in 0..3 {
        cluster.kill(killed).await.unwrap();
        let read = words.at("ada").read("yes".into()).await;
        assert_eq!(read, Ok(Some(written_ms)), "without node {killed}");
        assert_eq!(words.at("eva").read("yes".into()).await, Ok(None));
        let again = loop {
            match words.at("ada").write("yes".into()).await {
                // Sent to the killed node before its failure was detected. The write is idempotent.
                Err(error) if error.was_maybe_applied() => {}
                result => break result,
            }
        };
        assert_eq!(again, Ok(written_ms));
        cluster.restart(killed).await.unwrap();
        cluster.settled().await.unwrap();
    }
    let refused = words.at("ada").write("no".into()).await;
    assert_eq!(refused, Err(Error::Refused("not that".into())));
    let nobody = client.machines::<Words>("nobody").at("ada");
    let unknown = nobody.read("yes".into()).await;
    assert!(matches!(unknown, Err(Error::Invalid { .. })), "{unknown:?}");
}

const COUNTER: ServiceId = ServiceId(7);
struct Counter;
type Counts = BTreeMap<NodeName, u64>;

impl Service for Counter {
    fn id(&self) -> ServiceId {
        COUNTER
    }

    fn name(&self) -> &'static str {
        "counter"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Counter)
    }
}

fn decode(entry: Option<&Bytes>) -> Counts {
    let entry = entry.and_then(|entry| serde_json::from_slice(entry).ok());
    entry.unwrap_or_default()
}

impl Vnode for Counter {
    fn handle_command(&mut self, cx: &Context<'_>, _: Command, name: Bytes) -> Decision {
        let key = StoreKey::entry(Space::Data, COUNTER.0, Slot::of(&name).0, 0, &name);
        let mut counts = decode((cx.held)(&key).unwrap().as_ref());
        *counts.entry(cx.node.clone()).or_default() += 1;
        let sum: u64 = counts.values().sum();
        Decision::Write {
            key,
            value: serde_json::to_vec(&counts).unwrap().into(),
            answer: Answer::Custom(sum.to_string().into()),
            known: None,
        }
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        let (mut counts, before) = (decode(held), decode(held));
        for (node, count) in decode(Some(incoming)) {
            let so_far = counts.entry(node).or_default();
            *so_far = count.max(*so_far);
        }
        match counts == before {
            true => Merged::Unchanged,
            false => Merged::Changed(serde_json::to_vec(&counts).unwrap().into()),
        }
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn every_owner_has_acknowledged_service_writes() {
    let node = Node::default().service(Counter);
    let mut cluster = node.test_cluster(3).await.unwrap();
    let client = Client::connect(cluster.seeds()).await.unwrap();
    let (mut count, mut unknown) = (0, 0);
    for killed in 0..3 {
        for call in 0..20 {
            if call == 10 {
                cluster.kill(killed).await.unwrap();
            }
            match client.service().call("counter", "visits", "add").await {
                Ok((sum, node, _)) => {
                    count += 1;
                    let sum: u64 = String::from_utf8_lossy(&sum).parse().unwrap();
                    let range = count..=count + unknown;
                    assert!(
                        range.contains(&sum),
                        "{node} returned {sum}, not in {range:?}"
                    );
                }
                // Sent to the killed node before its failure was detected.
                Err(error) if error.was_maybe_applied() => unknown += 1,
                Err(error) => panic!("{error:?}"),
            }
        }
        cluster.restart(killed).await.unwrap();
        cluster.settled().await.unwrap();
    }
    assert!(unknown <= 3, "{unknown} calls are unknown");
}

#[tokio::test]
async fn duplicate_service_ids_are_rejected() {
    let refused = Node::default()
        .service(Counter)
        .service(Counter)
        .test_cluster(1);
    let text = refused.await.unwrap_err().to_string();
    assert!(text.contains("the same number, 7"), "{text}");
}

/// A single-instance state machine.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

#[derive(Serialize, Deserialize)]
struct Put(String, String);

impl Machine for Store {
    type Command = Put;
    type Reply = Option<String>;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, cx: &mut Cx<'_>, Put(key, value): Put) -> Option<String> {
        assert!(cx.key().is_empty() && cx.index() > 0 && cx.unix_ms() > 0);
        self.0.insert(key, value)
    }

    fn query(&self, key: String) -> Option<String> {
        self.0.get(&key).cloned()
    }

    fn check(&self, Put(key, _): &Put) -> Result<(), String> {
        let is_valid = !key.is_empty();
        is_valid
            .then_some(())
            .ok_or("the key must not be empty".into())
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn raft_machine_survives_leader_failure() {
    let node = Node::default().machine::<Store>("store");
    let mut cluster = node.test_cluster(3).await.unwrap();
    let store = cluster.client().await.unwrap().machine::<Store>("store");
    let put = |value: &str| Put("foo".into(), value.into());
    assert_eq!(store.write(put("bar")).await, Ok(None));
    // Wait for the third replica: a group of two tolerates no failure.
    cluster.settled().await.unwrap();
    let leader = store.leader().await.unwrap();
    cluster.kill(leader.as_str()).await.unwrap();
    assert_eq!(store.read("foo".into()).await, Ok(Some("bar".into())));
    let next = store.leader().await.unwrap();
    assert_ne!(next, leader);

    let refused = store.write(Put("".into(), "bar".into())).await;
    assert_eq!(
        refused,
        Err(Error::Refused("the key must not be empty".into()))
    );

    // With two of three nodes down, writes fail within their timeout and stale reads still work.
    cluster.kill(next.as_str()).await.unwrap();
    let short = store.within(Duration::from_millis(500));
    let lost = short.write(put("baz")).await.unwrap_err();
    assert!(
        lost == Error::NoLeader || lost.was_maybe_applied(),
        "{lost:?}"
    );
    let stale = store.stale().read("foo".into()).await;
    assert_eq!(stale, Ok(Some("bar".into())));

    cluster.restart(leader.as_str()).await.unwrap();
    cluster.restart(next.as_str()).await.unwrap();
    assert_eq!(store.hand_over(Some(&leader)).await, Ok(leader.clone()));
    assert_eq!(store.leader().await, Ok(leader));
}

/// The stock level of one item. Each command also schedules a side effect.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Stock(u32);

static EFFECTS: AtomicU32 = AtomicU32::new(0);
static ELECTIONS: AtomicU32 = AtomicU32::new(0);
static MEMBERS: AtomicUsize = AtomicUsize::new(0);

impl Machine for Stock {
    type Command = i64;
    type Reply = Result<u32, String>;
    type Query = ();
    type Answer = u32;

    fn apply(&mut self, cx: &mut Cx<'_>, by: i64) -> Result<u32, String> {
        assert!(by != 13, "this panic belongs to the test");
        cx.on_leader(async {
            EFFECTS.fetch_add(1, Ordering::SeqCst);
        });
        let left = i64::from(self.0) + by;
        self.0 = u32::try_from(left).map_err(|_| format!("only {} left", self.0))?;
        Ok(self.0)
    }

    fn query(&self, (): ()) -> u32 {
        self.0
    }

    fn is_gone(&self) -> bool {
        self.0 == 0
    }

    fn on_role(&self, role: Role) {
        ELECTIONS.fetch_add(u32::from(role == Role::Leader), Ordering::SeqCst);
    }

    fn on_members(&self, members: &[NodeName]) {
        MEMBERS.fetch_max(members.len(), Ordering::SeqCst);
    }
}

/// Verifies that keys have separate states, that effects run on one replica only, and that a
/// panicking command does not crash a node.
#[tokio::test]
async fn per_key_raft_machine_isolates_keys_effects_and_panics() {
    let node = Node::default().machines::<Stock>("stock", Policy::default());
    let cluster = node.test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let stock = client.machines::<Stock>("stock");
    let stock = stock.within(Duration::from_secs(30));
    let (figs, nuts) = (stock.at("figs"), stock.at("nuts"));
    assert_eq!(figs.write(3).await, Ok(Ok(3)));
    assert_eq!(figs.write(-5).await, Ok(Err("only 3 left".into())));
    assert_eq!((figs.read(()).await, nuts.read(()).await), (Ok(3), Ok(0)));
    let panicked = figs.write(13).await.unwrap_err();
    assert!(panicked.was_maybe_applied(), "{panicked:?}");
    assert_eq!(figs.write(-3).await, Ok(Ok(0)));
    while MEMBERS.load(Ordering::SeqCst) < 3 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.settled().await.unwrap();
    let effects = EFFECTS.load(Ordering::SeqCst);
    assert!(
        (1..=3).contains(&effects),
        "{effects} effects of three commands"
    );
    assert!(ELECTIONS.load(Ordering::SeqCst) > 0);

    let only = client.machine::<Stock>("stock").read(()).await;
    assert!(
        matches!(&only, Err(Error::Refused(why)) if why.contains("name one"))
            || matches!(&only, Err(Error::Invalid { .. })),
        "{only:?}"
    );
    let nobody = client.machine::<Stock>("nobody").write(1).await;
    assert!(matches!(&nobody, Err(Error::Invalid { .. })), "{nobody:?}");
    let values = client.strong::<i64>("stock").get("figs").await;
    assert!(matches!(&values, Err(Error::Invalid { .. })), "{values:?}");
}

#[tokio::test]
async fn bad_input_changes_nothing() {
    let backwards = || {
        #[expect(
            clippy::reversed_empty_ranges,
            reason = "the test expects this range to be rejected"
        )]
        Policy::default().shards(3..=2)
    };
    let node = Node::default().machines::<Stock>("stock", backwards());
    let text = node.test_cluster(1).await.unwrap_err().to_string();
    assert!(text.contains("machine 'stock' cannot have"), "{text}");

    let node = Node::default().machine::<Store>("store");
    let cluster = node.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let reason = |error: Error| match error {
        Error::Invalid { reason, .. } => reason,
        other => panic!("{other:?}"),
    };
    let store = client.machine::<Store>("store");
    let put = |value: String| store.write(Put("foo".into(), value));
    assert_eq!(put("bar".into()).await, Ok(None));
    for (name, policy, expected) in [
        ("a b", Policy::default(), "bad_name"),
        ("orders", backwards(), "bad_property"),
        ("default", Policy::default(), "keyspace_exists"),
        ("store", Policy::default(), "keyspace_exists"),
    ] {
        let created = client.create(name, policy).await;
        assert_eq!(reason(created.unwrap_err()), expected, "{name}");
    }
    let unknown = client.strong::<i64>("orders").get("foo").await;
    assert_eq!(reason(unknown.unwrap_err()), "no_such_keyspace");
    let large = put("x".repeat(9 << 20)).await;
    assert_eq!(reason(large.unwrap_err()), "value_too_large");
    assert_eq!(store.read("foo".into()).await, Ok(Some("bar".into())));
}
