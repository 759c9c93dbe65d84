//! Collects the replies of several members to one query.
//!
//! Each query completes exactly once: when every member has replied or is suspected, when the
//! replies suffice for its caller, or when its timeout expires.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rkv_messages::message::RequestId;
use rkv_ring::NodeName;

use crate::environment::Done;

/// Decides from the replies so far whether a query can do without the given members.
pub(super) type Suffices<T> =
    Box<dyn Fn(&BTreeMap<NodeName, T>, &BTreeSet<NodeName>) -> bool + Send>;

/// The in-flight queries of one type.
pub(super) struct Gatherer<T>(Mutex<BTreeMap<RequestId, Query<T>>>);

struct Query<T> {
    waiting_for: BTreeSet<NodeName>,
    until_ms: u64,
    replies: BTreeMap<NodeName, T>,
    suffices: Option<Suffices<T>>,
    done: Done<BTreeMap<NodeName, T>>,
}

impl<T> Query<T> {
    fn is_answered(&self) -> bool {
        let suffices = self.suffices.as_ref();
        self.waiting_for.is_empty()
            || suffices.is_some_and(|it| it(&self.replies, &self.waiting_for))
    }
}

impl<T> Default for Gatherer<T> {
    fn default() -> Gatherer<T> {
        Gatherer(Mutex::default())
    }
}

impl<T> Gatherer<T> {
    /// Waits for the replies of `waiting_for` to query `id`. `replies` holds the replies that are
    /// already known.
    pub(super) fn wait(
        &self,
        id: RequestId,
        waiting_for: BTreeSet<NodeName>,
        until_ms: u64,
        replies: BTreeMap<NodeName, T>,
        suffices: Option<Suffices<T>>,
        done: Done<BTreeMap<NodeName, T>>,
    ) {
        if waiting_for.is_empty() {
            return done(replies);
        }
        let query = Query {
            waiting_for,
            until_ms,
            replies,
            suffices,
            done,
        };
        self.0.lock().insert(id, query);
    }

    /// Records a member's reply.
    pub(super) fn record_reply(&self, from: &NodeName, id: RequestId, reply: T) {
        if let Some(query) = self.0.lock().get_mut(&id) {
            query.waiting_for.remove(from);
            query.replies.insert(from.clone(), reply);
        }
        self.complete(Query::is_answered);
    }

    /// Stops waiting for a suspected member.
    pub(super) fn suspect(&self, node: &NodeName) {
        for query in self.0.lock().values_mut() {
            query.waiting_for.remove(node);
        }
        self.complete(Query::is_answered);
    }

    /// Completes the queries that have timed out, or whose replies suffice by now.
    pub(super) fn expire(&self, now_ms: u64) {
        self.complete(|query| query.until_ms <= now_ms || query.is_answered());
    }

    /// Completes the queries for which `is_over` returns `true`.
    fn complete(&self, is_over: impl Fn(&Query<T>) -> bool) {
        let completed: Vec<Query<T>> = {
            let mut all = self.0.lock();
            let over = all.iter().filter(|(_, query)| is_over(query));
            let over: Vec<RequestId> = over.map(|(id, _)| *id).collect();
            over.iter().filter_map(|id| all.remove(id)).collect()
        };
        for query in completed {
            (query.done)(query.replies);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn query_completes_once_with_all_replies_received() {
        let gatherer = Gatherer::default();
        let completed: Arc<Mutex<Vec<Vec<u32>>>> = Arc::default();
        let ask = |id, until_ms| {
            let completed = completed.clone();
            let members = ["b", "c"].map(NodeName::from).into();
            let local = BTreeMap::from([("a".into(), 1)]);
            let done = Box::new(move |replies: BTreeMap<_, u32>| {
                completed.lock().push(replies.into_values().collect());
            });
            gatherer.wait(RequestId(id), members, until_ms, local, None, done);
        };
        ask(1, 100);
        gatherer.record_reply(&"c".into(), RequestId(1), 3);
        gatherer.expire(99);
        assert!(completed.lock().is_empty());
        gatherer.record_reply(&"b".into(), RequestId(1), 2);
        ask(2, 100);
        gatherer.suspect(&"b".into());
        gatherer.expire(100);
        gatherer.record_reply(&"b".into(), RequestId(2), 2);
        assert_eq!(*completed.lock(), [vec![1, 2, 3], vec![1]]);
    }
}
