//! Sends the front end's own requests to an internal keyspace.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_groups::{EncodedRequest, Failure, Replies, Request};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use rkv_ring::AdminError;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{KeyspaceChange, Settings};
use rkv_server::Strong;
use rkv_server::raft::{Deadline, RaftCall};
use tokio::sync::oneshot;

use super::ClusterAccess;
use crate::replies::text_of;

/// An internal keyspace. All methods fail with the text of the error reply.
pub(crate) struct InternalStore<'a> {
    cluster: &'a ClusterAccess,
    strong: &'a Arc<Strong>,
    keyspace: &'a str,
}

impl<'a> InternalStore<'a> {
    /// Refers to a keyspace without creating it. Fails if the node has no Raft keyspaces.
    pub(crate) fn new(cluster: &'a ClusterAccess, keyspace: &'a str) -> Result<Self, String> {
        let strong = cluster.config.strong.as_ref();
        Ok(InternalStore {
            cluster,
            strong: strong.ok_or("ERR Raft keyspaces are not available on this node")?,
            keyspace,
        })
    }

    /// Like [`InternalStore::new`], but returns `None` unless this node's ring lists the keyspace.
    pub(crate) fn existing(
        cluster: &'a ClusterAccess,
        keyspace: &'a str,
    ) -> Result<Option<Self>, String> {
        let existing = cluster.strong(keyspace);
        existing.map(|_| Self::new(cluster, keyspace)).transpose()
    }

    /// Creates the keyspace unless it exists.
    pub(crate) async fn create(&self) -> Result<(), String> {
        let keyspace = self.keyspace;
        if self.cluster.strong(keyspace).is_some() {
            return Ok(());
        }
        let node_core = &self.cluster.node_core;
        node_core
            .join_gate()
            .check_joined()
            .map_err(|it| it.redis_text())?;
        let request = AdminRequest::Keyspace(KeyspaceChange::Create {
            name: keyspace.to_owned(),
            settings: Settings::of(&[("rule", "strong")]),
        });
        let (sender, result) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        node_core.admin(request, done);
        match result.await {
            Ok(Ok(_) | Err(AdminError::KeyspaceExists { .. })) => Ok(()),
            Ok(Err(AdminError::ReadOnly)) => Err(rkv_kv::KvError::ReadOnly.redis_text()),
            Ok(Err(error)) => Err(format!(
                "TRYAGAIN failed to create keyspace '{keyspace}': {}",
                error.message()
            )),
            Err(_) => Err(text_of(&Failure::NoLeader)),
        }
    }

    /// Returns the error for contents that the front end has not written.
    pub(crate) fn corrupt(&self) -> String {
        let keyspace = self.keyspace;
        format!("ERR keyspace '{keyspace}' has unexpected contents: restore or drop it")
    }

    /// Executes commands atomically. Fails if any of them does.
    pub(crate) async fn run(&self, commands: Vec<Vec<Bytes>>) -> Result<Vec<Reply>, String> {
        let request = Request {
            protocol: Protocol::Resp2,
            commands,
            waits_ms: None,
        };
        let request = EncodedRequest::from(request).without_touching(true);
        let deadline = Deadline::AtMs(self.cluster.until_ms());
        let call = RaftCall::new(self.keyspace, request, deadline);
        let result = self.strong.gateway().execute(call).await;
        let replies = result.map_err(|failure| text_of(&failure))?;
        let parse = |reply: &[u8]| {
            let mut parser = ReplyParser::new(ReplyLimits::default());
            match parser.next(&mut BytesMut::from(reply)) {
                Ok(Some(Reply::Error(text))) => Err(text.into_owned()),
                Ok(Some(reply)) => Ok(reply),
                _ => Err(self.corrupt()),
            }
        };
        Replies::each(&replies).map(parse).collect()
    }

    /// Executes commands unless `key` may have changed since the WATCH that returned `watch`.
    /// Returns whether it did.
    pub(crate) async fn run_unless_changed(
        &self,
        (key, watch): (Bytes, Bytes),
        commands: Vec<Vec<Bytes>>,
    ) -> Result<bool, String> {
        let commands = Request::unless_changed(&[(watch, vec![key])], commands);
        Ok(self.run(commands).await?.first() == Some(&Reply::OK))
    }
}

/// Returns a random number. Versions are random instead of increasing, because a backup may be
/// restored over a later state. Fails with the text of the error reply.
pub(crate) fn random_version() -> Result<u64, String> {
    getrandom::u64().map_err(|error| format!("ERR no random number: {error}"))
}
