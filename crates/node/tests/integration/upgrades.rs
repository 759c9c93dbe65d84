//! Programs whose commands or states have changed since the data was written.

use std::marker::PhantomData;
use std::time::Duration;

use rkv_client::{Data, Error};
use rkv_node::{Cx, Machine, Merging, Node, Policy};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::support::{Max, TIMEOUT, alarm, restart_all};

/// A sum. Programs differ in the command `C`, the extra state `S` and the version `V`.
#[derive(Serialize, Deserialize)]
struct Ledger<C, S, const V: u32> {
    sum: u64,
    extra: S,
    #[serde(skip)]
    command: PhantomData<fn() -> C>,
}

impl<C, S: Default, const V: u32> Default for Ledger<C, S, V> {
    fn default() -> Self {
        Ledger {
            sum: 0,
            extra: S::default(),
            command: PhantomData,
        }
    }
}

trait Amount: Data {
    fn amount(&self) -> u64;

    fn min_version(&self) -> u32 {
        1
    }
}

impl<C: Amount, S: Data + Default, const V: u32> Machine for Ledger<C, S, V> {
    const VERSION: u32 = V;

    type Command = C;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: &mut Cx<'_>, command: C) -> u64 {
        self.sum += command.amount();
        self.sum
    }

    fn query(&self, (): ()) -> u64 {
        self.sum
    }

    fn min_version(command: &C) -> u32 {
        command.min_version()
    }
}

impl<C: Amount, S: Data + Default, const V: u32> Merging for Ledger<C, S, V> {
    fn merge(&mut self, other: Self) {
        self.sum = self.sum.max(other.sum);
    }
}

#[derive(Serialize, Deserialize)]
struct Add {
    amount: u64,
    padding: String,
}

fn add(amount: u64) -> Add {
    let padding = String::new();
    Add { amount, padding }
}

impl Amount for Add {
    fn amount(&self) -> u64 {
        self.amount
    }
}

/// `Add` with a new field that has no default.
#[derive(Serialize, Deserialize)]
struct AddWithMemo {
    amount: u64,
    memo: String,
}

impl Amount for AddWithMemo {
    fn amount(&self) -> u64 {
        self.amount
    }
}

/// Decodes the commands of both versions, and ignores anything else.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Either {
    Old(Add),
    New(AddWithMemo),
    #[serde(skip_serializing)]
    Ignored(IgnoredAny),
}

impl Amount for Either {
    fn amount(&self) -> u64 {
        match self {
            Either::Old(add) => add.amount,
            Either::New(add) => add.amount,
            Either::Ignored(_) => 0,
        }
    }

    fn min_version(&self) -> u32 {
        match self {
            Either::New(_) => 2,
            _ => 1,
        }
    }
}

type V1 = Ledger<Add, u8, 1>;
type NewCommand = Ledger<AddWithMemo, u8, 2>;
type NewState = Ledger<Add, String, 2>;
type Compatible = Ledger<Either, u8, 2>;

fn single<M: Machine>() -> Node {
    Node::default().machine::<M>("ledger")
}

fn keyed<M: Machine>() -> Node {
    Node::default().machines::<M>("ledger", Policy::default())
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn undecodable_log_entry_stops_the_replica_and_loses_nothing() {
    let mut cluster = single::<V1>().test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let ledger = client.machine::<V1>("ledger").within(TIMEOUT);
    assert_eq!(ledger.write(add(5)).await, Ok(5));

    restart_all(&mut cluster, single::<NewCommand>()).await;
    let client = cluster.client().await.unwrap();
    let upgraded = client.machine::<NewCommand>("ledger");
    let upgraded = upgraded.within(Duration::from_secs(2));
    let memo = String::new();
    let (read, written) = tokio::join!(
        upgraded.read(()),
        upgraded.write(AddWithMemo { amount: 1, memo })
    );
    assert!(read.is_err() && written.is_err(), "{read:?}, {written:?}");
    let text = alarm(&cluster, 0, "has stopped").await;
    for part in ["ledger", "log entry", "missing field `memo`"] {
        assert!(text.contains(part), "{text}");
    }

    for program in [single::<V1>(), single::<Compatible>()] {
        restart_all(&mut cluster, program).await;
        let client = cluster.client().await.unwrap();
        let ledger = client.machine::<V1>("ledger").within(TIMEOUT);
        assert_eq!(ledger.read(()).await, Ok(5));
        assert_eq!(cluster.alarms(0).unwrap(), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn follower_that_cannot_decode_a_command_stops_and_catches_up_after_a_rollback() {
    let mut cluster = keyed::<V1>().test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let ledger = client.machines::<V1>("ledger").at("ada").within(TIMEOUT);
    assert_eq!(ledger.write(add(5)).await, Ok(5));
    cluster.settled().await.unwrap();
    ledger.hand_over(Some(&"node1".into())).await.unwrap();

    keyed::<NewCommand>().deploy(&mut cluster);
    cluster.restart(2).await.unwrap();
    assert_eq!(ledger.write(add(2)).await, Ok(7));
    alarm(&cluster, 2, "missing field `memo`").await;

    keyed::<V1>().deploy(&mut cluster);
    cluster.restart(2).await.unwrap();
    cluster.settled().await.unwrap();
    ledger.hand_over(Some(&"node3".into())).await.unwrap();
    assert_eq!(ledger.read(()).await, Ok(7));
}

#[tokio::test]
async fn undecodable_saved_state_stops_the_replica_and_names_the_field() {
    for (old, new, rollback, key) in [
        (single::<V1>(), single::<NewState>(), single::<V1>(), ""),
        (keyed::<V1>(), keyed::<NewState>(), keyed::<V1>(), "ada"),
    ] {
        let mut cluster = old.test_cluster(1).await.unwrap();
        let client = cluster.client().await.unwrap();
        let ledger = client.machines::<V1>("ledger").at(key).within(TIMEOUT);
        // A log this long makes the replica save a single state.
        let padding = "x".repeat(2 << 20);
        assert_eq!(ledger.write(Add { amount: 4, padding }).await, Ok(4));
        assert_eq!(ledger.write(add(1)).await, Ok(5));

        restart_all(&mut cluster, new).await;
        let alarms = cluster.alarms(0).unwrap();
        let names_all = |text: &String| text.contains("ledger") && text.contains("field `extra`");
        assert!(alarms.iter().any(names_all), "key '{key}': {alarms:?}");

        restart_all(&mut cluster, rollback).await;
        let client = cluster.client().await.unwrap();
        let ledger = client.machines::<V1>("ledger").at(key).within(TIMEOUT);
        assert_eq!(ledger.read(()).await, Ok(5));
    }
}

#[tokio::test]
async fn commands_that_a_replica_could_not_decode_are_not_logged() {
    let mut cluster = single::<V1>().test_cluster(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let garbage = client.machine::<Max>("ledger").within(TIMEOUT);
    let garbage = garbage.write(1).await;
    assert!(matches!(garbage, Err(Error::Refused(_))), "{garbage:?}");
    let ledger = client.machine::<Compatible>("ledger").within(TIMEOUT);
    assert_eq!(ledger.write(Either::Old(add(5))).await, Ok(5));
    cluster.settled().await.unwrap();

    single::<Compatible>().deploy(&mut cluster);
    cluster.restart(0).await.unwrap();
    cluster.settled().await.unwrap();
    ledger.hand_over(Some(&"node1".into())).await.unwrap();
    let new = || {
        let memo = String::new();
        ledger.write(Either::New(AddWithMemo { amount: 1, memo }))
    };
    let early = new().await;
    let needs_upgrade = |why: &str| why.contains("needs version 2");
    assert!(
        matches!(&early, Err(Error::Refused(why)) if needs_upgrade(why)),
        "{early:?}"
    );

    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
    let accepted = tokio::time::timeout(TIMEOUT, async {
        loop {
            match new().await {
                Err(Error::Refused(why)) if needs_upgrade(&why) => {}
                result => break result,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    assert_eq!(accepted.await, Ok(Ok(6)));
}

#[tokio::test]
async fn owner_that_cannot_decode_a_merging_state_does_not_acknowledge_it() {
    let program = Node::default().merging::<V1>("ledger");
    let mut cluster = program.test_cluster(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let keys: Vec<String> = (0..8).map(|number| format!("key{number}")).collect();
    for key in &keys {
        let ledger = client.machines::<V1>("ledger").at(key).within(TIMEOUT);
        assert_eq!(ledger.write(add(1)).await, Ok(1));
    }
    let program = Node::default().merging::<NewState>("ledger");
    program.deploy(&mut cluster);
    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
    for key in &keys {
        let ledger = client.machines::<V1>("ledger").at(key).within(TIMEOUT);
        let written = ledger.write(add(1)).await;
        assert!(written.is_err(), "one of two owners has {key}: {written:?}");
    }
}
