//! A connection's watches on a Raft keyspace: their tokens, and their renewal at the leader.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::{EncodedRequest, WATCH_RENEWAL_INTERVAL};
use rkv_resp::frame::detach;
use rkv_resp::{Protocol, Reply};
use rkv_server::task;
use tokio::task::AbortHandle;

use super::observer::Observation;
use crate::replies::command_reply;
use crate::server::Server;

/// A client's watches on one keyspace.
#[derive(Debug)]
pub(crate) struct Watches {
    pub(crate) keyspace: Arc<str>,
    /// The token and the keys of each WATCH.
    tokens: Mutex<Vec<(Bytes, Vec<Bytes>)>>,
    /// The keys that WATCH commands have named, including those that await their token.
    keys: Mutex<HashSet<Bytes>>,
    renewal: OnceLock<AbortHandle>,
}

impl Watches {
    /// Returns an empty set of watches, which is renewed until it is dropped.
    pub(crate) fn start(server: &Arc<Server>, keyspace: Arc<str>) -> Arc<Watches> {
        let watches = Arc::new(Watches {
            keyspace,
            tokens: Mutex::default(),
            keys: Mutex::default(),
            renewal: OnceLock::new(),
        });
        let task = task::spawn(renew(server.clone(), Arc::downgrade(&watches)));
        watches.renewal.get_or_init(|| task.abort_handle());
        watches
    }

    /// Adds the keys of a WATCH. Returns false if all of them were already watched.
    pub(crate) fn add_keys(&self, keys: &[Bytes]) -> bool {
        let mut watched = self.keys.lock();
        let count = watched.len();
        watched.extend(keys.iter().map(detach));
        watched.len() > count
    }

    /// Returns the number of distinct keys.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.lock().len()
    }

    /// Stores the leader's reply to a WATCH of `keys`, and returns the client's reply.
    pub(crate) fn record(&self, reply: &Bytes, keys: &[Bytes]) -> Reply {
        let (token, reply) = match reply.first() {
            Some(b'$') => {
                let begin = reply.iter().position(|byte| *byte == b'\n');
                let begin = begin.map_or(reply.len(), |at| at + 1);
                (reply.slice(begin..reply.len() - 2), Reply::OK)
            }
            // The WATCH failed. An empty token makes the next transaction abort.
            _ => (Bytes::new(), command_reply(reply.clone())),
        };
        let keys = keys.iter().map(detach).collect();
        self.tokens.lock().push((token, keys));
        reply
    }

    /// Removes and returns the token and the keys of each WATCH.
    pub(crate) fn take_tokens(&self) -> Vec<(Bytes, Vec<Bytes>)> {
        std::mem::take(&mut *self.tokens.lock())
    }

    /// Returns a request that repeats all WATCH commands; `None` if there are none.
    fn repetition(&self) -> Option<EncodedRequest> {
        let command = |(_, keys): &(_, Vec<Bytes>)| [&["watch".into()], &keys[..]].concat();
        let commands: Vec<Vec<Bytes>> = self.tokens.lock().iter().map(command).collect();
        let request = EncodedRequest::of(Protocol::Resp2, None, commands.iter());
        (!commands.is_empty()).then(|| request.without_touching(true))
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.renewal.get().inspect(|task| task.abort());
    }
}

/// Keeps the keys in the leader's table. A failed renewal can only abort the transaction needlessly.
async fn renew(server: Arc<Server>, watches: Weak<Watches>) {
    loop {
        tokio::time::sleep(WATCH_RENEWAL_INTERVAL).await;
        if let Some(watches) = watches.upgrade()
            && let Some(request) = watches.repetition()
        {
            let target = (&watches.keyspace, server.cluster.until_ms());
            Observation::default().submit(&server, target, request, drop);
        }
    }
}
