//! The test cluster's cut links and its clock for timers.

use std::time::Duration;

use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

use super::services::partition_keys;

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
enum Command {
    /// Sends 1 to the key `total` now, and again every hour.
    Tick,
    /// Sends 1 to this key.
    Send(String),
    Add(u64),
}

struct Clock;

impl Handler for Clock {
    type Value = u64;
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        command: Command,
    ) -> Result<u64, HandlerError> {
        let mut count = entries.get(entries.key())?.unwrap_or(0);
        match command {
            Command::Tick => {
                entries.send::<Self>("clock", "total", &Command::Add(1))?;
                entries.schedule::<Self>("tick", HOUR, &Command::Tick)?;
            }
            Command::Send(key) => entries.send::<Self>("clock", key, &Command::Add(1))?,
            Command::Add(amount) => {
                count += amount;
                entries.put(entries.key(), &count)?;
            }
        }
        Ok(count)
    }
}

fn program() -> Node {
    Node::default().vnodes("clock", |_| Clock)
}

#[tokio::test]
async fn advanced_timers_run_as_often_as_in_real_time_also_after_a_restart() {
    let mut cluster = program().test_cluster(1).await.unwrap();
    let clock = cluster.client().await.unwrap().vnodes::<Clock>("clock");
    clock.call("k", Command::Tick).await.unwrap();
    cluster.advance_timers(HOUR).await.unwrap();
    assert_eq!(clock.call("total", Command::Add(0)).await, Ok(2));
    cluster.restart(0).await.unwrap();
    cluster.advance_timers(23 * HOUR + HOUR / 2).await.unwrap();
    let clock = cluster.client().await.unwrap().vnodes::<Clock>("clock");
    assert_eq!(clock.call("total", Command::Add(0)).await, Ok(25));
}

#[tokio::test]
#[ignore = "system tier: waits for joins and the failure detector"]
async fn calls_and_messages_between_all_partitions_apply_once_beside_a_cut_link() {
    let mut cluster = program().test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let (keys, clock) = (
        partition_keys(&client).await,
        client.vnodes::<Clock>("clock"),
    );
    cluster.cut("node1", "node2").await.unwrap();
    for from in &keys {
        for to in &keys {
            clock.call(from, Command::Send(to.clone())).await.unwrap();
        }
    }
    cluster.advance_timers(Duration::ZERO).await.unwrap();
    for _ in 0..2 {
        for key in &keys {
            assert_eq!(
                clock.call(key, Command::Add(0)).await,
                Ok(keys.len() as u64)
            );
        }
        cluster.heal().await.unwrap();
        cluster.settled().await.unwrap();
    }
}
