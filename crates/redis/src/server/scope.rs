//! The context of an operation: the server, and the keyspace that its connection had selected when
//! the request was read.
//!
//! SELECT and RKV.USE switch keyspaces, as do AUTH and HELLO for a user with a home keyspace.
//! Operations in flight keep their original scope.

use std::ops::Deref;
use std::sync::Arc;

use rkv_kv::{Keyspace, KeyspaceTable, KvError};
use rkv_resp::Reply;
use rkv_resp::acl::Rules;
use rkv_ring::keyspace::Eviction;
use rkv_server::access::internal_keyspaces::is_internal;

use super::Server;
use crate::acl::isolation::check_not_internal;

/// The server together with one keyspace.
#[derive(Clone)]
pub(crate) struct Scope {
    server: Arc<Server>,
    pub(crate) keyspace: Keyspace,
    /// The name of the keyspace if it uses Raft. Requests then go to its Raft groups.
    pub(crate) strong: Option<Arc<str>>,
    /// Whether the keyspace is internal. The scope then leads to no data.
    pub(crate) is_internal: bool,
    /// The table in which the keyspace was looked up.
    table: Arc<KeyspaceTable>,
    /// The rules of the connection's user; `None` allows everything.
    pub(crate) rules: Option<Arc<Rules>>,
}

impl Scope {
    /// Returns the scope of the named keyspace. If it does not exist, each request fails with an
    /// error.
    pub(crate) fn new(server: &Arc<Server>, name: &str) -> Arc<Scope> {
        let missing = || Keyspace::missing(name);
        Scope::of(server, name).unwrap_or_else(|_| Scope::with(server, missing(), None))
    }

    /// Returns the scope of the named keyspace. Fails if it does not exist.
    pub(crate) fn of(server: &Arc<Server>, name: &str) -> Result<Arc<Scope>, KvError> {
        if is_internal(name) {
            return Ok(Scope::with(server, Keyspace::missing(name), None));
        }
        if let Some(strong) = server.cluster.strong(name) {
            return Ok(Scope::with(server, Keyspace::missing(name), Some(strong)));
        }
        let table = server.node_core.catalog().table();
        let keyspace = Keyspace::clone(table.named(name)?);
        let mut scope = Scope::with(server, keyspace, None);
        // With a later table, the scope would never be renewed after a restore.
        Arc::make_mut(&mut scope).table = table;
        Ok(scope)
    }

    pub(crate) fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// Returns whether the node is in standalone mode and the keyspace is one of its databases.
    pub(crate) fn is_standalone_database(&self) -> bool {
        let is_selected = |name: &String| *name == *self.keyspace.name;
        self.config.is_standalone && self.cluster.databases().iter().any(is_selected)
    }

    /// Returns the scope of the quorum keyspace that a KEYSPACE option names, or the error reply.
    pub(crate) fn elsewhere(&self, name: &str) -> Result<Arc<Scope>, Reply> {
        check_not_internal(name)?;
        if self.server.cluster.strong(name).is_some() {
            return Err(Reply::error(format!(
                "ERR '{name}' is a Raft keyspace, which does not support this command; use RKV.USE and plain Redis commands"
            )));
        }
        Scope::of(&self.server, name).map_err(|error| Reply::error(error.redis_text()))
    }

    /// Returns the same keyspace for a user with these rules.
    pub(crate) fn for_user(&self, rules: Option<Arc<Rules>>) -> Arc<Scope> {
        Arc::new(Scope {
            rules,
            ..self.clone()
        })
    }

    /// Returns a function that tells whether a channel is hidden from the connection's user.
    pub(crate) fn channel_filter(&self) -> impl Fn(&[u8]) -> bool + use<> {
        let (server, rules) = (self.server.clone(), self.rules.clone());
        move |channel| server.cluster.hides_channel(rules.as_deref(), channel)
    }

    fn with(server: &Arc<Server>, keyspace: Keyspace, strong: Option<Arc<str>>) -> Arc<Scope> {
        Arc::new(Scope {
            table: server.node_core.catalog().table(),
            server: server.clone(),
            is_internal: is_internal(&keyspace.name),
            keyspace,
            strong,
            rules: None,
        })
    }

    /// Returns an updated scope if the keyspace table has changed.
    pub(crate) fn renewed(&self) -> Option<Arc<Scope>> {
        let is_current = self.server.node_core.catalog().is_current(&self.table);
        (!is_current)
            .then(|| Scope::new(&self.server, &self.keyspace.name).for_user(self.rules.clone()))
    }

    /// Removes the key counts of other keyspaces from the reply to INFO.
    pub(crate) fn filter_info(&self, info: Reply) -> Reply {
        let (Some(rules), Reply::Verbatim(text)) = (&self.rules, &info) else {
            return info;
        };
        let is_hidden = |line: &[u8]| {
            let index = line.strip_prefix(b"db");
            index.is_some_and(|index| self.cluster.hides_database(rules, index))
        };
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        Reply::Verbatim(
            lines
                .filter(|line| !is_hidden(line))
                .flatten()
                .copied()
                .collect(),
        )
    }

    /// Returns the settings of the selected database. A quorum keyspace has only the limit of the
    /// node's store, and a disk backend has none.
    pub(crate) fn eviction(&self) -> Eviction {
        match &self.strong {
            Some(keyspace) => self.cluster.eviction_of(keyspace),
            None => {
                let is_volatile = self.node_core.host().store().is_volatile();
                let limit = self.config.memory_bytes.filter(|_| is_volatile);
                Eviction {
                    maxmemory: limit.unwrap_or(0),
                    ..Eviction::default()
                }
            }
        }
    }

    /// Returns the selected keyspace if it uses Raft and has a limit.
    pub(crate) fn limited_keyspace(&self) -> Option<&Arc<str>> {
        (self.strong.as_ref()).filter(|it| self.cluster.eviction_of(it).maxmemory > 0)
    }
}

impl Deref for Scope {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}
