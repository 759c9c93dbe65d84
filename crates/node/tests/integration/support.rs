//! State machines and helpers that several test modules share.

use std::path::Path;
use std::time::{Duration, Instant};

use rkv_client::raft::{GroupStatus, MemberStatus, ReplicaRole};
use rkv_node::{Client, Config, Cx, Machine, Merging, Node, TestCluster};
use rkv_storage::stall_factor;
use serde::{Deserialize, Serialize};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The highest number written so far. It runs with a leader or by merging.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Max(pub(crate) u64);

impl Machine for Max {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: &mut Cx<'_>, number: u64) -> u64 {
        self.0 = self.0.max(number);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

impl Merging for Max {
    fn merge(&mut self, other: Max) {
        self.0 = self.0.max(other.0);
    }
}

/// Returns the configuration of a node that tolerates a busy host, as those of a test cluster do.
pub(crate) fn tolerant_config(name: &str, data_dir: impl AsRef<Path>) -> Config {
    stall_factor::set(stall_factor::TOLERANT);
    Config::new(name, data_dir.as_ref())
}

/// Waits until all groups of a new keyspace have three voters, and so survive the loss of a node.
/// The first call waits only for its own group.
pub(crate) async fn wait_for_three_voters(client: &Client, keyspace: &str) {
    let knows_that_it_votes = |member: &&MemberStatus| {
        member.is_voter == Some(true) && member.role.is_some_and(|it| it != ReplicaRole::Learner)
    };
    let has_three =
        |group: &GroupStatus| group.members.iter().filter(knows_that_it_votes).count() == 3;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.raft(keyspace).status().await {
            Ok(status) if status.groups.iter().all(has_three) => return,
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Stops all nodes and starts them again with `program`.
pub(crate) async fn restart_all(cluster: &mut TestCluster, program: Node) {
    let nodes = 0..cluster.seeds().len();
    program.deploy(cluster);
    for node in nodes.clone() {
        cluster.stop(node).await.unwrap();
    }
    for node in nodes {
        cluster.restart(node).await.unwrap();
    }
}

/// Waits until `node` has an alarm whose text contains `text`, and returns the whole text.
pub(crate) async fn alarm(cluster: &TestCluster, node: usize, text: &str) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let alarms = cluster.alarms(node).unwrap();
        if let Some(found) = alarms.iter().find(|alarm| alarm.contains(text)) {
            return found.clone();
        }
        assert!(Instant::now() < deadline, "no '{text}' in {alarms:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
