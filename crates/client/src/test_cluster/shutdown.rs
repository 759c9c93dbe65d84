//! Stops a node of a test cluster gracefully.
//!
//! After its goodbye, a process serves for a fixed time, in which its peers stop sending it calls
//! and get their replies. A test cluster waits for those two conditions instead, and so tolerates
//! a busier host and slower links than a process does.

use rkv_redis::FrontEnd;
use rkv_server::Node;
use tokio::time::timeout;

use super::{NodeSelector, Result, TIMEOUT, TestCluster, wait_while};

impl TestCluster {
    /// Stops a node as SIGTERM would: it redirects its clients and completes in-flight requests.
    /// It also waits up to 5 s per node for the service calls that the other nodes have in flight.
    pub async fn stop(&mut self, node: impl NodeSelector) -> Result<()> {
        let i = self.number(node)?;
        let Some(running) = self.member_mut(i)?.running.take() else {
            return Ok(());
        };
        let peers = self.nodes.iter().filter_map(|entry| entry.running.as_ref());
        let peers = Vec::from_iter(peers.map(|peer| peer.node.node_core().clone()));
        let finish = |node: Node, redis: FrontEnd| async move {
            redis.drain_commands().await;
            node.resign().await;
            node.say_goodbye();
            let me = node.node_core().me();
            wait_while(|| peers.iter().any(|peer| peer.view().is_up(me))).await;
            // A call to a third node counts too, because that node may have relayed it.
            for peer in &peers {
                let earlier_calls = peer.coordinator().remote_calls();
                wait_while(|| !earlier_calls.is_disjoint(&peer.coordinator().remote_calls())).await;
            }
            let _ = timeout(TIMEOUT, node.finished()).await;
            drop(redis);
            node.close().await
        };
        running.end(finish).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use rkv_messages::message::Answer;
    use rkv_messages::service::CallScope;
    use rkv_vnode::service::ping::PING;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn stopping_node_answers_a_call_that_is_in_transit() {
        let mut cluster = TestCluster::start(2).await.unwrap();
        let caller = cluster.nodes[1].running.as_ref().unwrap();
        let caller = caller.node.node_core().clone();
        let is_owned_by_node1 =
            |key: &String| caller.preflist(key.as_bytes()).1.places[0].node.as_str() == "node1";
        let mut keys = (0..1_000).map(|number| number.to_string());
        let key = keys.find(is_owned_by_node1).unwrap();

        cluster.delay(Duration::from_millis(500));
        let (sender, reply) = oneshot::channel();
        let call = (Bytes::from_static(b"1"), CallScope::default());
        let done = Box::new(|reply| drop(sender.send(reply)));
        let services = caller.services();
        services.call((PING, None), key.as_bytes(), call, 30_000, done);
        cluster.stop(0).await.unwrap();

        let (_, reply) = reply.await.unwrap().expect("the outcome is unknown");
        assert_eq!(reply.node.as_str(), "node1");
        assert_eq!(reply.answer, Answer::Custom(Bytes::from_static(b"2")));
    }
}
