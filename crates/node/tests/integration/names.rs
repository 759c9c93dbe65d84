//! Machines whose names hash to the same service number.

use rkv_client::Client;
use rkv_node::{Node, TestCluster};

use crate::support::{Max, TIMEOUT, restart_all};

fn merging(names: &[&'static str]) -> Node {
    let add = |node: Node, name: &&'static str| node.merging::<Max>(name);
    names.iter().fold(Node::default(), add)
}

async fn write(cluster: &TestCluster, name: &str, number: u64) {
    let client = cluster.client().await.unwrap();
    let machine = client.machines::<Max>(name).at("ada").within(TIMEOUT);
    assert_eq!(machine.write(number).await, Ok(number), "{name}");
}

async fn read(client: &Client, name: &str, key: &str) -> u64 {
    let machine = client.machines::<Max>(name).at(key).within(TIMEOUT);
    machine.read(()).await.unwrap()
}

#[tokio::test]
async fn colliding_names_run_in_one_program() {
    let node = merging(&["tasks", "tokens"]);
    let node = node.machine::<Max>("ledger").machine::<Max>("settings");
    let cluster = node.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let machines = [
        ("tasks", "ada", 4),
        ("tokens", "ada", 3),
        ("ledger", "", 2),
        ("settings", "", 1),
    ];
    for (name, key, number) in machines {
        let machine = client.machines::<Max>(name).at(key).within(TIMEOUT);
        assert_eq!(machine.write(number).await, Ok(number), "{name}");
    }
    for (name, key, number) in machines {
        assert_eq!(read(&client, name, key).await, number, "{name}");
    }
}

#[tokio::test]
async fn replacement_machine_does_not_inherit_data() {
    let mut cluster = merging(&["tasks"]).test_cluster(1).await.unwrap();
    write(&cluster, "tasks", 7).await;
    restart_all(&mut cluster, merging(&["tokens"])).await;
    write(&cluster, "tokens", 2).await;

    restart_all(&mut cluster, merging(&["tokens", "tasks"])).await;
    let client = cluster.client().await.unwrap();
    assert_eq!(read(&client, "tasks", "ada").await, 7);
    assert_eq!(read(&client, "tokens", "ada").await, 2);
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn new_member_adopts_the_service_numbers_of_the_cluster() {
    let mut cluster = merging(&["tokens"]).test_cluster(1).await.unwrap();
    write(&cluster, "tokens", 7).await;
    // On an empty data directory, this program gives the shared number to `tasks`.
    restart_all(&mut cluster, merging(&["tasks", "tokens"])).await;
    write(&cluster, "tasks", 2).await;
    cluster.add().await.unwrap();
    cluster.add().await.unwrap();

    cluster.kill(0).await.unwrap();
    let client = cluster.client().await.unwrap();
    assert_eq!(read(&client, "tokens", "ada").await, 7);
    assert_eq!(read(&client, "tasks", "ada").await, 2);
}

#[tokio::test]
async fn call_reaches_only_nodes_that_run_the_named_machine() {
    let mut cluster = merging(&["tasks"]).test_cluster(1).await.unwrap();
    merging(&["tokens"]).deploy(&mut cluster);
    cluster.add().await.unwrap();
    let client = cluster.client().await.unwrap();
    for key in (0..16).map(|number| format!("key{number}")) {
        let tasks = client.machines::<Max>("tasks").at(&key).within(TIMEOUT);
        assert_eq!(tasks.write(7).await, Ok(7));
        assert_eq!(read(&client, "tokens", &key).await, 0, "{key}");
    }
}
