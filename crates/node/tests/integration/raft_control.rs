//! Inspection and control of Raft groups through the Rust client.

use std::time::{Duration, Instant};

use rkv_client::raft::{GroupStatus, ReplicaRole};
use rkv_client::{Error, Policy, Raft, RaftError, RaftOptions};
use rkv_node::{Node, NodeName, TestCluster};

use crate::support::{Max, TIMEOUT};

async fn wait_for(raft: &Raft, holds: impl Fn(&GroupStatus) -> bool) -> GroupStatus {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match raft.group().await {
            Ok(Some(group)) if holds(&group) => return group,
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the voters of each group, by the digits in their names.
async fn voters(raft: &Raft) -> Vec<String> {
    let digits = |group: GroupStatus| {
        let voters = group.members.iter().filter(|it| it.is_voter == Some(true));
        voters.map(|it| &it.node.as_str()[4..]).collect()
    };
    let groups = raft.status().await.unwrap().groups;
    groups.into_iter().map(digits).collect()
}

fn reason(result: Result<(), RaftError>) -> String {
    match result {
        Err(RaftError::Request(Error::Invalid { reason, .. })) => reason,
        other => panic!("{other:?}"),
    }
}

/// Starts node1 to node3 with the machine `max`, and node4 without it.
async fn cluster() -> TestCluster {
    let program = Node::default().machine::<Max>("max");
    let mut cluster = program.test_cluster(3).await.unwrap();
    Node::default().deploy(&mut cluster);
    cluster.add().await.unwrap();
    cluster
}

/// The reports on a new group lag behind it, and show no follower at first.
#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn election_moves_the_leadership_of_a_group_that_has_just_started() {
    let cluster = Node::default().test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    for round in 0..8 {
        let name = format!("orders{round}");
        let policy = Policy::default().shards(1..=1);
        client.create(&name, policy).await.unwrap();
        let orders = client.strong::<i64>(&name).within(TIMEOUT);
        let raft = orders.raft().within(TIMEOUT);
        orders.put("key", &1).await.unwrap();
        let before = wait_for(&raft, |group| group.leader.is_some()).await;

        let mut nodes = before.placement.iter();
        let follower = nodes.find(|node| before.leader.as_ref() != Some(node));
        let named = follower.filter(|_| round % 2 == 1);
        let leader = raft.trigger_election(named).await.unwrap();
        assert!(named.is_none_or(|node| *node == leader), "{leader}");
        let after = raft.group().await.unwrap().unwrap();
        assert!(after.term > before.term, "{before:?} became {after:?}");
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn operator_inspects_and_controls_raft_groups() {
    let mut cluster = cluster().await;
    let client = cluster.client().await.unwrap();
    let max = client.machine::<Max>("max").within(TIMEOUT);
    let raft = max.raft().within(TIMEOUT);
    let node = |number: u8| NodeName::from(format!("node{number}"));

    // Bad input changes nothing, and does not even create the keyspace.
    let unknown = RaftError::UnknownNode(node(9));
    assert_eq!(raft.add_server("node9").await, Err(unknown.clone()));
    assert_eq!(raft.remove_server("node9").await, Err(unknown));
    let missing = RaftError::MissingMachine(node(4));
    assert_eq!(raft.add_server("node4").await, Err(missing));
    assert_eq!(raft.set_members([""; 0]).await, Err(RaftError::LastMember));
    let slow_heartbeat = RaftOptions::default().heartbeat(Duration::from_secs(1));
    assert_eq!(
        reason(raft.set_options(slow_heartbeat).await),
        "bad_property"
    );
    assert_eq!(
        reason(client.raft("default").reset_members().await),
        "not_strong"
    );
    assert_eq!(
        reason(client.raft("nope").reset_members().await),
        "no_such_keyspace"
    );
    assert_eq!(raft.status().await, Ok(Default::default()));
    assert_eq!(raft.leader().await, Ok(None));

    // Options and members of a state machine.
    let timeouts = Duration::from_secs(2)..=Duration::from_secs(3);
    let options = slow_heartbeat.heartbeat(Duration::from_millis(50));
    let options = options.election_timeout(timeouts).batch_size(8);
    raft.set_options(options).await.unwrap();
    raft.set_members(["node2"]).await.unwrap();
    assert_eq!(raft.status().await.unwrap().options, options);
    assert_eq!(max.write(7).await, Ok(7));
    assert_eq!(
        raft.remove_server("node2").await,
        Err(RaftError::LastMember)
    );
    let not_voter = Err(RaftError::NotVoter(node(1)));
    assert_eq!(raft.trigger_election(Some(&node(1))).await, not_voter);
    cluster.settled().await.unwrap();
    raft.add_server("node1").await.unwrap();
    assert_eq!(voters(&raft).await, ["12"]);
    raft.remove_server("node2").await.unwrap();
    assert_eq!(voters(&raft).await, ["1"]);
    raft.reset_members().await.unwrap();
    assert_eq!(voters(&raft).await, ["123"]);
    assert_eq!(max.read(()).await, Ok(7));

    // Forced elections.
    assert_eq!(raft.trigger_election(Some(&node(3))).await, Ok(node(3)));
    let before = wait_for(&raft, |it| it.members.iter().all(|it| it.lag == Some(0))).await;
    assert_ne!(raft.trigger_election(None).await.unwrap(), node(3));
    wait_for(&raft, |it| it.term > before.term).await;

    // A Raft keyspace with two shards.
    let policy = Policy::default().shards(2..=2).raft(options);
    client.create("orders", policy).await.unwrap();
    let orders = client.strong::<i64>("orders").raft().within(TIMEOUT);
    orders.set_members(["node2", "node3"]).await.unwrap();
    assert_eq!(voters(&orders).await, ["23", "23"]);
    let shard = orders.at("a");
    assert_eq!(shard.trigger_election(Some(&node(3))).await, Ok(node(3)));
    assert_eq!(shard.group().await.unwrap().unwrap().first_slot, 8_192);

    // A change that cannot complete, because the remaining member is down.
    raft.trigger_election(Some(&node(1))).await.unwrap();
    cluster.kill("node2").await.unwrap();
    let down = Err(RaftError::NodeDown(node(2)));
    assert_eq!(raft.trigger_election(Some(&node(2))).await, down);
    let impatient = raft.within(Duration::from_secs(2));
    let stuck = impatient.set_members(["node2"]).await;
    assert!(
        matches!(stuck, Err(RaftError::Request(Error::Unknown(_)))),
        "{stuck:?}"
    );
    wait_for(&raft, |it| it.placement.len() == 1).await;
    let blocked = raft
        .within(Duration::from_secs(3))
        .add_server("node3")
        .await;
    assert_eq!(blocked, Err(RaftError::ChangeInProgress));
    assert_eq!(max.write(8).await, Ok(8));
    let lagging = wait_for(&raft, |it| it.members[1].lag > Some(0)).await;
    assert_eq!(lagging.members[1].applied_index, None);

    // Inspection without a majority.
    let group = wait_for(&orders, |it| it.leader.is_none()).await;
    let roles = Vec::from_iter(group.members.iter().map(|it| it.role));
    assert!(matches!(
        roles[..],
        [None, Some(ReplicaRole::Follower | ReplicaRole::Candidate)]
    ));
    assert!(group.term.is_some() && group.members[1].lag.is_none());
    assert_eq!(orders.leader().await, Ok(None));
}
