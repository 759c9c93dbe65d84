//! Leadership transfers that a client requests.

use std::time::{Duration, Instant};

use rkv_node::{Node, NodeName};

use crate::support::{Max, TIMEOUT};

/// The balancer gives leadership to nodes that have been up for 10 s, and runs at least every 4 s.
const BALANCER_HAS_RUN: Duration = Duration::from_secs(15);

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn balancer_does_not_undo_a_hand_over() {
    let names = ["a", "b", "c", "d", "e", "f"];
    let add = |node: Node, name| node.machine::<Max>(name);
    let node = names.into_iter().fold(Node::default(), add);
    let cluster = node.test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let machines = names.map(|name| client.machine::<Max>(name).within(TIMEOUT));
    let started = Instant::now();
    for machine in &machines {
        machine.write(1).await.unwrap();
    }
    cluster.settled().await.unwrap();
    let target = NodeName::from("node2");
    for machine in &machines {
        assert_eq!(machine.hand_over(Some(&target)).await, Ok(target.clone()));
    }
    while started.elapsed() < BALANCER_HAS_RUN {
        for machine in &machines {
            assert_eq!(machine.leader().await, Ok(target.clone()), "{machine:?}");
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}
