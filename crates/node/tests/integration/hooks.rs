//! Init arguments, and the callbacks for roles, members, queries and stops.

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rkv_node::{Cx, Hooks, Machine, Merging, Node, NodeName, Policy, QueryEvent};
use rkv_node::{NewRole, ReplicaInfo, ReplicaStop};
use serde::{Deserialize, Serialize};

use crate::support::{Max, TIMEOUT, restart_all};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Ledger {
    balance: u64,
    /// Each set of voters with its log index.
    members: Vec<(u64, Vec<NodeName>)>,
}

impl Machine for Ledger {
    type Command = u64;
    /// Whether the state existed, and the new balance.
    type Reply = (bool, u64);
    type Query = String;
    type Answer = Ledger;

    fn apply(&mut self, cx: &mut Cx<'_>, amount: u64) -> (bool, u64) {
        self.balance += amount;
        assert!(cx.init_arg::<String>().is_none());
        let recorder = cx.init_arg::<Recorder>().unwrap().clone();
        let event = Event::Deposit(cx.keyspace().to_owned(), amount);
        cx.on_leader(async move { recorder.push(event) });
        (cx.key_exists(), self.balance)
    }

    fn query(&self, _: String) -> Ledger {
        self.clone()
    }

    fn apply_members(&mut self, cx: &mut Cx<'_>, members: &[NodeName]) {
        self.members.push((cx.index(), members.to_vec()));
        assert_ne!(members.len(), 2, "a panic does not stop the replica");
        let recorder = cx.init_arg::<Recorder>().unwrap().clone();
        let event = Event::Members(members.len());
        cx.on_leader(async move { recorder.push(event) });
    }
}

impl Merging for Ledger {
    fn merge(&mut self, other: Ledger) {
        self.balance = self.balance.max(other.balance);
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Event {
    Deposit(String, u64),
    Members(usize),
    /// The keyspace, the query and the balance, if there is a state.
    Query(String, String, Option<u64>),
    Transition(ReplicaInfo, NewRole),
    Stop(ReplicaInfo, ReplicaStop, Option<Ledger>),
}

/// Records the events of all nodes. Every callback panics afterwards.
#[derive(Clone, Default)]
struct Recorder {
    events: Arc<Mutex<Vec<Event>>>,
    /// `on_transition` blocks until this is set.
    is_released: Arc<(Mutex<bool>, Condvar)>,
}

impl Recorder {
    fn push(&self, event: Event) {
        self.events.lock().unwrap().push(event);
    }

    fn release(&self) {
        *self.is_released.0.lock().unwrap() = true;
        self.is_released.1.notify_all();
    }

    fn find<T>(&self, select: impl Fn(Event) -> Option<T>) -> Vec<T> {
        let events = self.events.lock().unwrap().clone();
        events.into_iter().filter_map(select).collect()
    }

    fn count(&self, event: &Event) -> usize {
        self.find(|it| (it == *event).then_some(())).len()
    }

    fn roles(&self, node: &NodeName, keyspace: &str) -> Vec<NewRole> {
        self.find(|event| match event {
            Event::Transition(it, role) if it.node == *node && it.keyspace == keyspace => {
                Some(role)
            }
            _ => None,
        })
    }

    fn stops(&self, keyspace: &str) -> Vec<(ReplicaInfo, ReplicaStop, Option<Ledger>)> {
        self.find(|event| match event {
            Event::Stop(it, reason, state) if it.keyspace == keyspace => Some((it, reason, state)),
            _ => None,
        })
    }

    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !holds() {
            assert!(Instant::now() < deadline, "{what}: {:#?}", self.find(Some));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Panics without printing a message.
fn panic_quietly() {
    std::panic::resume_unwind(Box::new("a callback panics"));
}

impl Hooks<Ledger> for Recorder {
    fn init(&self) -> Ledger {
        Ledger {
            balance: 100,
            members: Vec::new(),
        }
    }

    fn on_query(&self, event: &QueryEvent<'_, Ledger>) {
        assert!(event.state.is_none_or(|state| state == event.answer));
        let balance = event.state.map(|state| state.balance);
        self.push(Event::Query(
            event.keyspace.to_owned(),
            event.query.clone(),
            balance,
        ));
        panic_quietly();
    }

    fn on_transition(&self, replica: &ReplicaInfo, role: &NewRole) {
        let (is_released, changed) = &*self.is_released;
        drop(changed.wait_timeout_while(is_released.lock().unwrap(), 2 * TIMEOUT, |it| !*it));
        self.push(Event::Transition(replica.clone(), role.clone()));
        panic_quietly();
    }

    fn on_stop(&self, replica: &ReplicaInfo, reason: &ReplicaStop, state: Option<&Ledger>) {
        self.push(Event::Stop(replica.clone(), reason.clone(), state.cloned()));
        panic_quietly();
    }
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn slow_and_panicking_callbacks_see_every_event_and_delay_no_call() {
    let recorder = Recorder::default();
    let program = Node::default()
        .machine_with("ledger", recorder.clone())
        .machines_with("accounts", Policy::default(), recorder.clone())
        .merging_with("merged", recorder.clone());
    let mut cluster = program.test_cluster(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let two_shards = Policy::default().shards(2..=2);
    client
        .register_keyspace("eu", "accounts", two_shards)
        .await
        .unwrap();
    let ledger = client.machine::<Ledger>("ledger").within(TIMEOUT);
    let per_key = |name| client.machines::<Ledger>(name).within(TIMEOUT).at("ann");

    // All three kinds start from the init argument, while `on_transition` is blocked.
    for (name, machine) in [
        ("ledger", ledger.clone()),
        ("eu", per_key("eu")),
        ("merged", per_key("merged")),
    ] {
        assert_eq!(
            machine.read_existing("skipped".into()).await,
            Ok(None),
            "{name}"
        );
        assert_eq!(machine.read("before".into()).await.unwrap().balance, 100);
        assert_eq!(machine.write(1).await, Ok((false, 101)), "{name}");
        assert_eq!(machine.write(2).await, Ok((true, 103)), "{name}");
        let existing = machine.read_existing("after".into()).await.unwrap();
        assert_eq!(existing.map(|it| it.balance), Some(103));
        machine.stale().read("stale".into()).await.unwrap();

        let mut queries = recorder.find(|event| match event {
            Event::Query(keyspace, query, balance) if keyspace == name => Some((query, balance)),
            _ => None,
        });
        // A slow query may have been sent twice, and its duplicate may follow the first write.
        queries.retain(|(query, balance)| query == "after" || balance.is_none());
        queries.sort();
        queries.dedup();
        assert_eq!(
            queries,
            [("after".into(), Some(103)), ("before".into(), None)]
        );
        let deposit = Event::Deposit(name.to_owned(), 2);
        recorder.until(name, || recorder.count(&deposit) == 1).await;
    }
    let third = cluster.add().await.unwrap();
    assert_eq!(ledger.hand_over(Some(&third)).await, Ok(third.clone()));
    assert_eq!(recorder.roles(&third, "ledger"), []);

    // The blocked transitions arrive in order.
    recorder.release();
    let elected = [NewRole::Candidate, NewRole::Leader];
    let has_won = || {
        recorder
            .roles(&third, "ledger")
            .windows(2)
            .any(|it| it == elected)
    };
    recorder.until("the third node has won", has_won).await;
    let first_role = recorder.roles(&third, "ledger").remove(0);
    assert!(
        matches!(first_role, NewRole::Follower { .. }),
        "{first_role:?}"
    );
    let follows = NewRole::Follower {
        leader: Some(third.clone()),
    };
    let has_followed = || recorder.roles(&"node1".into(), "ledger").contains(&follows);
    recorder.until("node1 follows it", has_followed).await;

    // Each replica of a dropped keyspace names its machine and shard.
    client.deregister_keyspace("eu").await.unwrap();
    recorder
        .until("replicas are removed", || recorder.stops("eu").len() == 6)
        .await;
    for (replica, reason, state) in recorder.stops("eu") {
        let slots = [0..=8_191, 8_192..=16_383][replica.shard as usize].clone();
        assert_eq!((&replica.machine[..], replica.slots), ("accounts", slots));
        assert_eq!((reason, state), (ReplicaStop::Removed, None));
    }

    // Every replica has applied the same changes of the members at the same log positions.
    let expected = ledger.read(String::new()).await.unwrap();
    let (_, latest) = expected.members.last().unwrap();
    assert_eq!(*latest, ["node1", "node2", "node3"].map(NodeName::from));
    assert!(
        expected.members.windows(2).all(|it| it[0].1 != it[1].1),
        "{expected:?}"
    );
    assert!(expected.members.len() >= 2 && recorder.count(&Event::Members(3)) <= 1);
    for node in 0..3 {
        cluster.stop(node).await.unwrap();
    }
    recorder
        .until("all stop", || recorder.stops("ledger").len() == 3)
        .await;
    for (replica, reason, state) in recorder.stops("ledger") {
        assert_eq!(
            (reason, state),
            (ReplicaStop::Shutdown, Some(expected.clone())),
            "{replica:?}"
        );
    }
}

/// Has a state and commands that those of [`Max`] do not decode to.
#[derive(Default, Serialize, Deserialize)]
struct Words(Vec<String>);

impl Machine for Words {
    type Command = Vec<String>;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &mut Cx<'_>, words: Vec<String>) {
        self.0 = words;
    }

    fn query(&self, (): ()) {}
}

/// Records why replicas stop.
struct Reasons(tokio::sync::mpsc::UnboundedSender<ReplicaStop>);

impl<M: Machine> Hooks<M> for Reasons {
    fn on_stop(&self, _: &ReplicaInfo, reason: &ReplicaStop, _: Option<&M>) {
        self.0.send(reason.clone()).unwrap();
    }
}

#[tokio::test]
async fn on_stop_reports_an_undecodable_log_and_no_crash() {
    let (sender, mut reasons) = tokio::sync::mpsc::unbounded_channel();
    let program = Node::default().machine_with::<Max>("max", Reasons(sender.clone()));
    let mut cluster = program.test_cluster(1).await.unwrap();
    let max = cluster.client().await.unwrap().machine::<Max>("max");
    max.within(TIMEOUT).write(1).await.unwrap();
    cluster.kill(0).await.unwrap();
    let program = Node::default().machine_with::<Words>("max", Reasons(sender));
    restart_all(&mut cluster, program).await;
    let reason = tokio::time::timeout(TIMEOUT, reasons.recv()).await.unwrap();
    assert!(
        matches!(&reason, Some(ReplicaStop::Failed(text)) if text.contains("cannot decode")),
        "{reason:?}"
    );
}

/// Reports each query and stop, and then blocks until the test drops the receiver.
struct Blocking(tokio::sync::mpsc::Sender<()>);

impl Blocking {
    fn block(&self) {
        let _ = self.0.try_send(());
        while !self.0.is_closed() {
            std::thread::park_timeout(std::time::Duration::from_millis(5));
        }
    }
}

impl Hooks<Max> for Blocking {
    fn on_query(&self, _: &QueryEvent<'_, Max>) {
        self.block();
    }

    fn on_stop(&self, _: &ReplicaInfo, _: &ReplicaStop, _: Option<&Max>) {
        self.block();
    }
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn blocked_query_and_stop_hooks_hold_up_neither_other_machines_nor_the_shutdown() {
    let (query_hook, mut queries) = tokio::sync::mpsc::channel(1);
    let (stop_hook, mut stops) = tokio::sync::mpsc::channel(1);
    let program = Node::default()
        .machine_with("read", Blocking(query_hook))
        .machine_with("written", Blocking(stop_hook));
    let mut cluster = program.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let [read, written] = ["read", "written"].map(|it| client.machine::<Max>(it).within(TIMEOUT));
    let reading = tokio::spawn(async move { read.read(()).await });
    tokio::time::timeout(TIMEOUT, queries.recv()).await.unwrap();
    assert_eq!(written.write(1).await, Ok(1));
    assert!(!reading.is_finished());
    drop(queries);
    assert_eq!(reading.await.unwrap(), Ok(0));

    let stopped = tokio::time::timeout(TIMEOUT, cluster.stop(0)).await;
    stopped.unwrap().unwrap();
    tokio::time::timeout(TIMEOUT, stops.recv()).await.unwrap();
}
