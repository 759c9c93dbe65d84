//! Decides whether another node may lose its replicas now.
//!
//! A write is safe while fewer than w of its replicas are lost. Before the next loss, every replica
//! must therefore have completed a full anti-entropy exchange since the last one, and every shard
//! of database 1 must be fully replicated. The latter also applies to the first loss, because a new
//! Raft group serves before all its voters have the log.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde_json::Value;

use super::fleet::Fleet;
use crate::processes::eventually;

/// Tracks the most recent loss of a node's replicas.
pub struct Losses {
    state: Mutex<State>,
}

#[derive(Clone, Copy)]
enum State {
    Filled,
    /// A loss is in progress.
    Losing,
    /// The node restarted or was removed at this Unix time in milliseconds.
    Since(u64),
}

impl Losses {
    /// Creates database 1, and waits until it tolerates the loss of a node.
    pub fn prepare(fleet: &Fleet) -> Result<Losses> {
        let members = fleet.members();
        let first = members.first().context("the cluster has no nodes")?;
        let mut redis = first.node.lock().database(1)?;
        // The request may time out while the group is being placed.
        eventually("a fully replicated database 1", || {
            let reply = redis.call(&["SET", "created", "1"]);
            reply.is_ok_and(|it| it.text() == "OK") && has_all_of_strong(fleet)
        })?;
        Ok(Losses::of_quorum_keyspaces())
    }

    /// Permits the first loss at once, in a cluster that does not use database 1.
    pub fn of_quorum_keyspaces() -> Losses {
        Losses {
            state: Mutex::new(State::Filled),
        }
    }

    /// Returns whether a node may lose its replicas. If so, blocks other losses until it is
    /// rebuilt.
    pub fn may_lose(&self, fleet: &Fleet) -> bool {
        // The check takes a while. If two tasks call concurrently, the first one wins.
        let Some(mut state) = self.state.try_lock() else {
            return false;
        };
        let may = match *state {
            State::Filled => true,
            State::Losing => false,
            State::Since(since) => is_refilled(fleet, since),
        };
        if may {
            *state = State::Losing;
        }
        may
    }

    /// If `was_meant`, cancels the loss that [`Losses::may_lose`] permitted, because it did not
    /// occur.
    pub fn filled_unless_lost(&self, was_meant: bool) {
        if was_meant {
            *self.state.lock() = State::Filled;
        }
    }

    /// Records that the node has restarted without its replicas or is gone permanently.
    pub fn lost(&self) {
        *self.state.lock() = State::Since(now_ms());
    }
}

/// Returns the Unix time in milliseconds.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

/// Returns whether the cluster has settled, all nodes are reachable and no hints remain.
pub fn is_still(fleet: &Fleet) -> bool {
    let status = fleet.ask(&["cluster", "status"]).unwrap_or_default();
    status["settled"] == true
        && status["hints"] == 0
        && status["unreachable"].as_array().is_some_and(Vec::is_empty)
}

/// Returns the number of replicas that have completed a full exchange since `since_ms`.
pub fn compared_since(fleet: &Fleet, since_ms: u64) -> usize {
    let repair = fleet.ask(&["cluster", "repair", "--status"]);
    let repair = repair.unwrap_or_default();
    let replicas = repair["repairs"].as_array().into_iter().flatten();
    let at_ms = replicas.filter_map(|replica| replica["last_full_exchange_ms"].as_u64());
    at_ms.filter(|at_ms| *at_ms > since_ms).count()
}

/// Replicas per shard of database 1, which tolerates the loss of one.
const REPLICAS: usize = 3;

/// Returns whether every shard of database 1 has a leader and all its replicas.
fn has_all_of_strong(fleet: &Fleet) -> bool {
    let strong = fleet.ask(&["keyspace", "show", "strong"]);
    let strong = strong.unwrap_or_default();
    let is_fully_replicated = |shard: &Value| {
        let replicas = shard["nodes"].as_array().map_or(0, Vec::len);
        // A shard that the keyspace's limit keeps from splitting stays as it is.
        let is_final = |why: &str| why.ends_with("as many shards as `shards` allows");
        let is_stable = shard["waits_for"].as_str().is_none_or(is_final);
        shard["leader"].is_string() && replicas >= REPLICAS && is_stable
    };
    let shards = strong["shards"].as_array();
    shards.is_some_and(|shards| shards.iter().all(is_fully_replicated))
}

/// Returns whether the cluster is idle and every replica has completed a full exchange since
/// `since_ms`. Starts a repair if one has not.
pub fn is_refilled(fleet: &Fleet, since_ms: u64) -> bool {
    if !is_still(fleet) || !has_all_of_strong(fleet) {
        return false;
    }
    let ask = |args: &[&str]| fleet.ask(args).unwrap_or_default();
    let repair = ask(&["cluster", "repair", "--status"]);
    let is_compared = |replica: &Value| {
        let at = replica["last_full_exchange_ms"].as_u64();
        at.is_some_and(|at| at > since_ms) && replica["divergence"] == 0
    };
    let replicas = repair["repairs"].as_array();
    let all =
        replicas.is_some_and(|replicas| !replicas.is_empty() && replicas.iter().all(is_compared));
    if !all {
        ask(&["cluster", "repair"]);
    }
    all && repair["unreachable"].as_array().is_some_and(Vec::is_empty)
}
