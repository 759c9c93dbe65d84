//! Connects the change log of quorum keyspaces to the node's sockets, timers and Raft groups.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_changes::Transport;
use rkv_feed::{Environment, Fault, Feed};
use rkv_kv::NodeCore;
use rkv_messages::message::Message;
use rkv_ring::NodeName;
use rkv_vnode::World;

use crate::changes::LocalTransport;
use crate::env::NodeEnv;
use crate::raft::Strong;

struct FeedEnvironment {
    me: NodeName,
    env: Weak<NodeEnv>,
    strong: Weak<Strong>,
}

/// Creates the node's feed, which [`Strong::feed`] returns for as long as the caller keeps it.
pub(crate) fn open(
    node_core: &Arc<NodeCore>,
    strong: &Arc<Strong>,
    env: &Arc<NodeEnv>,
) -> Arc<Feed> {
    let env = Arc::new(FeedEnvironment {
        me: node_core.me().clone(),
        env: Arc::downgrade(env),
        strong: Arc::downgrade(strong),
    });
    let replicas = rkv_feed::local_replicas(node_core.clone());
    let feed = Feed::new(node_core.clone(), replicas, env, Fault::None);
    strong.set_feed(&feed);
    feed
}

impl Environment for FeedEnvironment {
    fn send(&self, to: &NodeName, body: Bytes) {
        if let Some(env) = self.env.upgrade() {
            World::send(&*env, to, Message::Feed { body });
        }
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
    }

    fn transport(&self, keyspace: &str) -> Arc<dyn Transport> {
        Arc::new(LocalTransport::from_weak(self.strong.clone(), keyspace))
    }

    fn leads(&self, keyspace: &str) -> bool {
        let leader = self
            .strong
            .upgrade()
            .and_then(|it| it.presumed_leader(keyspace, 0));
        leader.as_ref() == Some(&self.me)
    }
}

#[cfg(test)]
mod tests {
    use rkv_changes::quorum::{self, Action, Append, Batch};
    use rkv_changes::{Error, Reader, mirror};
    use rkv_ring::cluster::AdminRequest;
    use rkv_ring::quorum_log::{Pairing, QuorumChange};
    use tokio::sync::oneshot;

    use super::*;
    use crate::node::Node;
    use crate::settings::{FaultSwitches, Settings};

    async fn check_log(node: &Node) {
        let (core, feed) = (node.node_core(), node.strong().feed().unwrap());
        let log: Arc<dyn Transport> =
            Arc::new(LocalTransport::new(node.strong().clone(), "default"));
        assert_eq!(quorum::state(&*log).await, Err(Error::Disabled));
        let (done, upgraded) = oneshot::channel();
        core.admin(AdminRequest::Upgrade, Box::new(|it| drop(done.send(it))));
        upgraded.await.unwrap().unwrap();
        let next = Some(Pairing {
            consumer: "other".to_owned(),
            ..Pairing::default()
        });
        let pair = QuorumChange::Pair {
            expected: None,
            next,
            standby: None,
            keyspaces: Vec::new(),
        };
        feed.change_ring(pair).await.unwrap();
        while quorum::state(&*log).await.is_err() {
            log.sleep(10).await;
        }
        let mut reader = Reader::new(log.clone());
        let mut position = reader.latest().await.unwrap();
        let action = Action::Checkpoint {
            revision: 0,
            checkpoint: "c".into(),
            horizon_ms: 0,
            current_ms: 0,
        };
        let checkpoint = Append { floor: 0, action };
        for is_accepted in [true, false] {
            assert_eq!(
                quorum::append(&*log, &checkpoint)
                    .await
                    .unwrap()
                    .is_accepted,
                is_accepted
            );
        }

        let body = Bytes::from(vec![7; core.bounds().value_bytes]);
        let write = rkv_kv::Write::Value {
            body: body.clone(),
            at_ms: None,
        };
        let keyspace = core.catalog().keyspace(None).unwrap();
        core.keys()
            .put(&keyspace, b"k", write, &Default::default(), Box::new(drop));
        let mut logged = Vec::new();
        while logged.is_empty() {
            let page = reader.read_records(position, 1_000).await.unwrap();
            for record in &page.items {
                assert_eq!(record.contents().unwrap().writes[0].0, quorum::INFO_KEY);
                logged.extend(Batch::of_record(record).unwrap().entries);
            }
            position = page.through;
        }
        assert!(logged.len() == 1 && logged[0].1.ends_with(&body));
        let (mut base, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(cursor) = next {
            let page = reader.scan(cursor).await.unwrap();
            base.extend(Batch::of_items(page.entries).unwrap().entries);
            next = page.next;
        }
        assert!(base == logged);
        reader.acknowledge("other", position).await.unwrap();
        assert_eq!(reader.status().await.unwrap().keys, 1);
        mirror::describe(&log).await.unwrap();
        while quorum::state(&*log).await.unwrap().complete_ms == 0 {
            log.sleep(50).await;
        }
    }

    #[tokio::test]
    async fn largest_value_reaches_the_log_and_the_base_but_a_checkpoint_makes_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let listener = tokio::net::TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("a".into(), dir.path().to_owned(), address);
        let node = Node::start(&settings, listener, FaultSwitches::default())
            .await
            .unwrap();
        tokio::time::timeout(Duration::from_secs(60), check_log(&node))
            .await
            .unwrap();
        let feed = Arc::downgrade(&node.strong().feed().unwrap());
        node.kill().await.unwrap();
        assert!(feed.upgrade().is_none());
    }
}
