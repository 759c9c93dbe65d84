//! FLUSHALL in standalone mode, which empties each database separately.
//!
//! A database that this node's ring does not list is flushed too, which creates it: the ring may be
//! outdated, and another node may have written to that database.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::{EncodedRequest, Replies};
use rkv_kv::{Caller, KvError};
use rkv_resp::{Protocol, Reply};
use rkv_server::access::internal_keyspaces::is_internal;

use crate::quorum::operation::KeyOp;
use crate::raft::observer::Observation;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::replies::{UNKNOWN_OUTCOME, command_reply, text_of};
use crate::server::scope::Scope;

/// Returns the operation that flushes all databases but `except`.
pub(crate) fn operation(except: Option<Arc<str>>) -> KeyOp {
    KeyOp::run(Access::Write, move |scope, _, handle| {
        if except.is_none() && scope.node_core.view().ring().is_read_only() {
            return handle.reply(Reply::error(KvError::ReadOnly.redis_text()));
        }
        let caller = handle.caller();
        let outcome = Arc::new(Outcome {
            handle: Some(handle),
            error: Mutex::default(),
        });
        let names = BTreeSet::from_iter(scope.cluster.databases().iter().map(String::as_str));
        for name in names {
            if except.as_deref() != Some(name) && !is_internal(name) {
                flush(scope, caller.clone(), name, outcome.clone());
            }
        }
    })
}

fn flush(scope: &Scope, caller: Caller, keyspace: &str, outcome: Arc<Outcome>) {
    let name = keyspace.to_owned();
    let Some(strong_keyspace) = scope.cluster.strong(keyspace) else {
        // A keyspace that an operator has yet to create has no keys.
        if let Ok(keyspace) = scope.node_core.catalog().keyspace(Some(keyspace)) {
            let done = move |result: Result<u64, KvError>| {
                if let Err(error) = result {
                    outcome.fail(&name, &error.redis_text());
                }
            };
            scope
                .node_core
                .flusher()
                .flush_for(caller, &keyspace, Box::new(done));
        }
        return;
    };
    let command = vec![Bytes::from_static(b"flushdb")];
    let request = EncodedRequest::of(Protocol::Resp2, None, [&command].into_iter());
    Observation::default().submit(
        scope.server(),
        (&strong_keyspace, scope.cluster.until_ms()),
        request,
        move |result| match result
            .map(|mut replies| Replies::take_first(&mut replies).unwrap_or_default())
        {
            Ok(reply) => {
                if let Reply::Error(text) = command_reply(reply) {
                    outcome.fail(&name, &text);
                }
            }
            Err(failure) => outcome.fail(&name, &text_of(&failure)),
        },
    );
}

/// Replies when dropped, which happens once every flush has completed.
struct Outcome {
    handle: Option<ReplyHandle>,
    error: Mutex<Option<String>>,
}

impl Outcome {
    /// Records the first error. An unknown outcome takes precedence, since it closes the connection.
    fn fail(&self, keyspace: &str, text: &str) {
        let mut error = self.error.lock();
        if text == UNKNOWN_OUTCOME {
            *error = Some(text.to_owned());
        } else if error.is_none() {
            *error = Some(format!(
                "{text} (in keyspace '{keyspace}'; FLUSHALL may have emptied the other databases)"
            ));
        }
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        if let Some(handle) = self.handle.take() {
            handle.reply(self.error.get_mut().take().map_or(Reply::OK, Reply::error));
        }
    }
}
