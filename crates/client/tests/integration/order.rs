//! Tests that writes take effect in the order of their calls, and not after their timeout.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all, poll_immediate};
use rkv_client::{Client, Result, TestCluster};
use rkv_messages::message::{Envelope, Message, RequestId};
use rkv_messages::request::{Remedy, Reply, Request};
use rkv_wire::faults::Faults;
use rkv_wire::handshake::Role;
use rkv_wire::{FaultSwitch, Peer};
use tokio::sync::mpsc::unbounded_channel;

use crate::support::{LONG, patient_client};
use crate::wire::{Recorder, faulty_transport};

const TASKS: usize = 16;
const ROUNDS: usize = 12;
/// A value of this size travels between nodes on another connection than small ones.
const LARGE_BYTES: usize = 512 << 10;

/// Returns a write that a later put must replace: a put, a delete or a batch.
fn old_write<'a>(client: &'a Client, key: &'a str, round: usize) -> BoxFuture<'a, ()> {
    match round % 3 {
        0 => client.put_quorum(key, "old", 3, 2, LONG).map(drop).boxed(),
        1 => client.delete(key).map(drop).boxed(),
        _ => {
            let entries = [(key.to_owned(), "old"), (format!("{{{key}}}+"), "old")];
            client.put_many(entries).map(drop).boxed()
        }
    }
}

#[tokio::test]
async fn cancelled_write_does_not_replace_the_next_one() {
    let cluster = TestCluster::start(3).await.unwrap();
    let client = &patient_client(&cluster).await;
    let run = async |task: usize| -> Result<Vec<String>> {
        let mut keys = Vec::new();
        for round in 0..ROUNDS {
            let key = format!("{task}:{round}");
            assert!(
                poll_immediate(old_write(client, &key, round))
                    .await
                    .is_none()
            );
            client.put_quorum(&key, "new", 3, 2, LONG).await?;
            keys.push(key);
        }
        Ok(keys)
    };
    let written = join_all((0..TASKS).map(run)).await;
    let mut replaced = Vec::new();
    for key in written.into_iter().flat_map(Result::unwrap) {
        if client.get(&key).await.unwrap() != Some("new".into()) {
            replaced.push(key);
        }
    }
    assert_eq!(replaced, [""; 0]);
}

#[tokio::test]
async fn concurrent_puts_take_effect_in_the_order_of_their_calls() {
    let cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let large = Bytes::from(vec![0; LARGE_BYTES]);
    let small = (0..100).map(|number| Bytes::from(number.to_string()));
    let values: Vec<Bytes> = std::iter::once(large).chain(small).collect();
    for client in [client.clone(), client.keyspace("strong")] {
        let mut puts: Vec<_> = (values.iter())
            .map(|value| client.put("k", value.clone()).boxed())
            .collect();
        for put in &mut puts {
            assert!(poll_immediate(put).await.is_none());
        }
        assert!(join_all(puts).await.iter().all(Result::is_ok));
        assert!(client.get("k").await.unwrap().as_ref() == values.last());
    }
}

#[tokio::test]
async fn write_that_arrives_after_its_timeout_is_not_applied() {
    const DELAY: Duration = Duration::from_millis(60);
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let node = Peer {
        name: "node1".into(),
        address: cluster.seeds()[0].clone(),
    };
    let faults = FaultSwitch::new();
    faults.set(Faults {
        delay: [(node.name.clone(), DELAY)].into(),
        ..Faults::default()
    });
    let delayed = faulty_transport("delayed", Role::Client, "", faults);
    let (sender, mut replies) = unbounded_channel();
    delayed.start(None, Arc::new(Recorder(sender)));
    for keyspace in ["default", "strong"] {
        client.keyspace(keyspace).put("k", "new").await.unwrap();
        let message = Message::Request {
            id: RequestId(1),
            within_ms: DELAY.as_millis() as u32 - 10,
            cluster: None,
            request: Request::Delete {
                keyspace: Some(keyspace.to_owned()),
                key: "k".into(),
                n: None,
                w: None,
                pw: None,
            },
            body: Bytes::new(),
        };
        delayed.send(&node, Envelope { clock: 0, message });
        let Message::Reply { reply, .. } = replies.recv().await.flatten().unwrap().message else {
            panic!("expected a reply");
        };
        assert!(
            matches!(&*reply, Reply::Refused(error) if error.remedy == Remedy::Again),
            "{reply:?}"
        );
        let value = client.keyspace(keyspace).get("k").await;
        assert_eq!(value, Ok(Some("new".into())));
    }
    delayed.abort().await;
}
