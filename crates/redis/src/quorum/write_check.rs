//! Finds the owners that store a connection's writes to one key, for WAIT.
//!
//! A *sweep* is one pass that compares the key's record and the written elements on all owners, a
//! bounded number of element ranges at a time. The first sweep polls each range once. Later sweeps
//! poll a range repeatedly, for a limited time, while too few owners have its writes.
//!
//! Repeated polls compare against the versions from the first poll, unless a further owner replies.
//! Otherwise, continuous writes by other clients could keep a lagging owner from ever being
//! counted.
//!
//! - `written`: the elements to compare.
//! - `required`: the comparison.

mod required;
mod written;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use rkv_kv::KvError;
use rkv_kv::store::{ElementRange, OwnerVersions};
use rkv_ring::NodeName;
use tokio::time::Instant;

use self::required::Required;
pub(crate) use self::written::Written;
use super::request;
use crate::server::scope::Scope;

/// The interval between polls of the owners.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The initial timeout of a poll. An owner that does not reply in time counts as lacking the write
/// for that poll. The timeout doubles after each sweep that takes at least that long, so that a
/// distant owner is counted eventually.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of ranges that are compared concurrently.
const MAX_CONCURRENT_RANGES: usize = 128;
/// The number of elements that are compared at a time if their names are unknown.
const PAGE_ELEMENTS: u32 = 1_024;

/// A part of the key to compare.
#[derive(Clone)]
struct Target {
    /// `None` for the record alone.
    range: Option<ElementRange>,
    /// A lower bound on the HLC time of the connection's writes in the range. Older elements are
    /// not compared.
    since: u64,
}

/// The result of comparing the first page of a [`Target`].
struct Comparison {
    holders: BTreeSet<NodeName>,
    is_empty: bool,
    rest: Option<Target>,
}

/// The state of a sweep.
struct Sweep {
    /// The nodes that have all writes compared so far. `None` before the first comparison.
    holders: Option<BTreeSet<NodeName>>,
    poll_timeout: Duration,
    /// The time until which a range is polled again if too few owners have it.
    polls_until: Instant,
}

/// One WAIT in progress.
pub(crate) struct WriteCheck {
    scope: Arc<Scope>,
    key: Bytes,
    written: Written,
    /// The number of nodes to wait for.
    nodes: usize,
    deadline: Instant,
}

impl WriteCheck {
    pub(crate) fn new(
        scope: Arc<Scope>,
        key: Bytes,
        written: Written,
        nodes: usize,
        timeout: Duration,
    ) -> WriteCheck {
        WriteCheck {
            scope,
            key,
            written,
            nodes,
            deadline: Instant::now() + timeout,
        }
    }

    /// Returns the number of nodes that have the writes, as soon as it reaches the requested number
    /// or the timeout expires.
    ///
    /// `poll_timeout` limits one poll of the owners. `polls_for` is the time for which a sweep may
    /// repeat its polls, and `polls_until` the end of that time. It is zero in the first sweep, so
    /// that one lagging range does not keep the others from being compared.
    pub(crate) async fn run(self) -> Result<usize, KvError> {
        let (mut count, mut poll_timeout, mut polls_for) = (0, POLL_TIMEOUT, Duration::ZERO);
        loop {
            let began = Instant::now();
            let sweep = Sweep {
                holders: None,
                poll_timeout,
                polls_until: began + polls_for,
            };
            // Keep the highest count, because a sweep that the deadline interrupts returns 0.
            count = self.sweep(sweep).await?.max(count);
            if count >= self.nodes || Instant::now() + POLL_INTERVAL >= self.deadline {
                return Ok(count);
            }
            if began.elapsed() >= poll_timeout {
                poll_timeout *= 2;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // Use at most half of the remaining time for repeated polls, so that the sweep can
            // still compare the other ranges.
            polls_for = poll_timeout.min(self.deadline.duration_since(Instant::now()) / 2);
        }
    }

    /// Returns the number of nodes that were found to have all writes.
    async fn sweep(&self, mut sweep: Sweep) -> Result<usize, KvError> {
        let (mut targets, mut is_empty) = (self.targets(), true);
        loop {
            let batch = targets.split_off(targets.len().saturating_sub(MAX_CONCURRENT_RANGES));
            let comparisons = batch.into_iter().map(|it| self.compare(it, &sweep));
            for comparison in try_join_all(comparisons).await? {
                sweep.holders = Some(common(comparison.holders, sweep.holders.as_ref()));
                is_empty &= comparison.is_empty;
                targets.extend(comparison.rest);
            }
            let count = sweep.holders.as_ref().map_or(0, BTreeSet::len);
            if targets.is_empty() {
                // If no owner has reported anything, they all agree, but the write may be stored
                // only on fallbacks.
                return Ok(if is_empty { 0 } else { count });
            } else if count == 0 || Instant::now() >= self.deadline {
                return Ok(0);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the targets that cover the writes. Each includes the record.
    fn targets(&self) -> Vec<Target> {
        let (keyspace, key) = (&self.scope.keyspace, &self.key);
        let mut targets = Vec::new();
        if (self.scope.node_core.collection_reader()).allows_collections(keyspace) {
            let names = BTreeSet::from_iter(self.written.named());
            targets.extend(names.into_iter().map(|(of, name)| Target {
                range: Some(ElementRange::named(keyspace, key, of, name)),
                since: 0,
            }));
            targets.extend(self.written.unnamed().iter().map(|&(of, since)| Target {
                range: Some(ElementRange::all(keyspace, key, of, PAGE_ELEMENTS)),
                since,
            }));
        }
        if targets.is_empty() {
            let (range, since) = (None, 0);
            targets.push(Target { range, since });
        }
        targets
    }

    /// Compares as much of `target` as fits in one reply.
    async fn compare(&self, target: Target, sweep: &Sweep) -> Result<Comparison, KvError> {
        let (mut required, mut sources) = (Required::default(), BTreeSet::new());
        let mut polled = target.clone();
        let mut is_trusted = false;
        loop {
            let replies = self.poll(&polled, sweep).await?;
            let replies = Vec::from_iter(&replies);
            // Recompute the required versions if a further owner has replied, because it may be the
            // only one that has the write.
            if replies.iter().any(|it| !sources.contains(&it.node)) {
                sources = replies.iter().map(|it| it.node.clone()).collect();
                required = Required::of(&replies, target.since);
                is_trusted = self.includes_writes(&required, &target, replies.len());
            }
            let mut holders = BTreeSet::new();
            if is_trusted {
                let all = required.holders(&replies, self.scope.node_core.wall_ms());
                holders = common(all, sweep.holders.as_ref());
            }
            let is_done = holders.len() >= self.nodes && !required.is_empty();
            if is_done || Instant::now() + POLL_INTERVAL >= sweep.polls_until {
                let rest = target.range.zip(required.next.clone());
                return Ok(Comparison {
                    holders,
                    is_empty: required.is_empty(),
                    rest: rest.map(|(range, from)| Target {
                        range: Some(ElementRange { from, ..range }),
                        since: target.since,
                    }),
                });
            }
            if let Some(range) = &mut polled.range {
                // Other clients may insert elements into the range. Request a larger page, so that
                // it still includes all required elements.
                range.limit = 2 * PAGE_ELEMENTS;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether `required`, which was merged from `replies` owners, includes the
    /// connection's writes.
    ///
    /// It does if those owners overlap every write quorum. Otherwise they may all agree on an older
    /// version, and only a version from the time of the last write or later is proof. For elements
    /// with unknown names there is none, because they may be those of another client.
    fn includes_writes(&self, required: &Required, target: &Target, replies: usize) -> bool {
        let defaults = &self.scope.keyspace.defaults;
        let (Some(w), Some(began)) = (defaults.w, self.written.last_began) else {
            return true;
        };
        let n = (defaults.n).unwrap_or_else(|| self.scope.node_core.view().ring().replicas);
        if replies + usize::from(w) > usize::from(n) {
            return true;
        }
        match target.range {
            None => required.has_value_since(began),
            Some(_) => target.since == 0 && required.has_element_since(began),
        }
    }

    /// Returns the versions of `target` on each owner that replies within the poll's timeout. It
    /// waits for slow owners too, because the others may agree on an older version.
    async fn poll(&self, target: &Target, sweep: &Sweep) -> Result<Vec<OwnerVersions>, KvError> {
        let (node_core, keyspace) = (&self.scope.node_core, &self.scope.keyspace);
        let left = self.deadline.duration_since(Instant::now());
        let timeout_ms = u64::try_from(left.min(sweep.poll_timeout).as_millis());
        let timeout_ms = timeout_ms.unwrap_or(u64::MAX).max(1);
        let (records, range) = (node_core.records(), target.range.clone());
        request(|done| {
            records.inspect_versions(keyspace, &self.key, range, timeout_ms, done);
        })
        .await
    }
}

/// Returns the intersection of `holders` and `earlier`, or all `holders` if `earlier` is `None`.
fn common(
    mut holders: BTreeSet<NodeName>,
    earlier: Option<&BTreeSet<NodeName>>,
) -> BTreeSet<NodeName> {
    holders.retain(|node| earlier.is_none_or(|earlier| earlier.contains(node)));
    holders
}
