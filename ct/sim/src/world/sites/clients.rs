//! The writers. Each key gets a few requests and is then left alone, because later writes would
//! repair the damage of most bugs.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::oneshot;
use rkv_kv::collections::{CausalContext, Change, Replaces, Sibling};
use rkv_kv::{Done, ExpiryChange, ExpiryCondition, KvError, NodeCore};
use rkv_quorum::object::Collection;
use rkv_quorum::policy::{GetOptions, PutOptions};

use super::plan::{CARTS, DEFAULT};
use super::runtime::unavailable;
use super::{SITES, Sites};
use crate::check::sites::Write;
use crate::world::client::TIMEOUT_MS;

/// The counters that are never deleted.
pub(super) const COUNTERS: [&str; 2] = ["count-a", "count-b"];
/// A key that the standby has before it is paired.
pub(super) const EARLIER_KEY: &str = "earlier";
/// A key that is deleted when the scenario begins.
pub(super) const DELETED_KEY: &str = "s-deleted";
/// A deleted key that returns on the standby.
pub(super) const RETURNED_KEY: &str = "s-returned";
/// A TTL that ends during the run, and one that does not.
pub(super) const SHORT_TTL_MS: u64 = 4_000;
pub(super) const LONG_TTL_MS: u64 = 100_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Set,
    SetExpiring,
    Delete,
    Expire(u64),
    Persist,
    SetField(u8),
    DeleteField(u8),
    Increment,
    AddSibling,
    ReplaceSiblings,
    Flush,
}

use Op::*;

/// The first letter of a key, its requests, and the index of the first that no other can remove.
type Story = (char, &'static [Op], usize);

const NONE: usize = usize::MAX;
const STORIES: &[Story] = &[
    ('s', &[Set], 0),
    ('s', &[Set], 0),
    ('s', &[Set, Set], NONE),
    ('s', &[Set, Delete], NONE),
    ('s', &[Set, Delete, Set], 2),
    ('s', &[Set, Delete, Expire(LONG_TTL_MS), Persist], NONE),
    (
        's',
        &[Set, Delete, Expire(LONG_TTL_MS), Expire(LONG_TTL_MS)],
        NONE,
    ),
    ('s', &[SetExpiring, Persist], NONE),
    ('s', &[Set, Expire(SHORT_TTL_MS), Expire(LONG_TTL_MS)], NONE),
    ('h', &[SetField(0), SetField(1)], 0),
    (
        'h',
        &[SetField(0), DeleteField(0), SetField(1), SetField(2)],
        2,
    ),
    ('h', &[SetField(0), SetField(1), Delete, SetField(2)], 3),
    (
        'h',
        &[SetField(0), Expire(SHORT_TTL_MS), SetField(1), Persist],
        NONE,
    ),
    (
        'h',
        &[SetField(0), Expire(SHORT_TTL_MS), Expire(LONG_TTL_MS)],
        NONE,
    ),
    ('h', &[Set, Delete, SetField(0), DeleteField(0)], NONE),
    ('h', &[SetField(0), Set, SetField(1)], NONE),
    (
        'h',
        &[
            SetField(0),
            Expire(SHORT_TTL_MS),
            SetField(1),
            Expire(LONG_TTL_MS),
        ],
        NONE,
    ),
    ('c', &[SetExpiring, Increment, Persist, Increment], NONE),
    ('c', &[Increment, Increment, Delete, Increment], NONE),
    ('c', &[Increment, Expire(SHORT_TTL_MS), Increment], NONE),
];
const SIBLING_STORIES: &[Story] = &[
    (
        'v',
        &[AddSibling, Expire(SHORT_TTL_MS), AddSibling, AddSibling],
        NONE,
    ),
    ('v', &[AddSibling, AddSibling], 0),
    ('v', &[AddSibling, AddSibling, ReplaceSiblings], 2),
    ('v', &[AddSibling, Delete, AddSibling], 2),
];

/// The times at which the keys of [`TIMED_STORIES`] are written.
#[derive(Clone, Copy)]
pub(super) enum Moment {
    BeforeScenario,
    /// At the victim, if that is writable.
    EarlyInScenario,
    /// At the other site, when the victim may have reaped its tombstones.
    LateInScenario,
    AfterRecovery,
}

/// Keys with one request for each [`Moment`]. Random timing rarely gives these sequences.
const TIMED_STORIES: [(&str, &[Op]); 7] = [
    (DELETED_KEY, &[Set, Delete]),
    ("s-extended", &[Set, Delete, Expire(LONG_TTL_MS)]),
    ("s-expired", &[Set, Expire(1), Expire(LONG_TTL_MS)]),
    ("h-emptied", &[SetField(0), DeleteField(0), SetField(1)]),
    ("h-extended", &[SetField(0), Expire(1), Expire(LONG_TTL_MS)]),
    (
        "h-renewed",
        &[SetField(0), Expire(1), SetField(1), Expire(LONG_TTL_MS)],
    ),
    ("c-expired", &[Increment, Expire(1), Increment, Increment]),
];

/// Starts a request, and waits for its callback.
async fn reply<T: Send + 'static>(start: impl FnOnce(Done<T>)) -> T {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(|result| drop(sender.send(result))));
    match receiver.await {
        Ok(result) => result,
        Err(_) => std::future::pending().await,
    }
}

async fn execute(
    node: &Arc<NodeCore>,
    name: &str,
    key: &Bytes,
    op: Op,
    body: Bytes,
) -> Result<(), KvError> {
    let keyspace = &node.catalog().keyspace(Some(name))?;
    let options = &PutOptions {
        timeout_ms: Some(TIMEOUT_MS),
        ..PutOptions::default()
    };
    let at_ms = match op {
        SetExpiring => Some(node.wall_ms() + SHORT_TTL_MS),
        Expire(ttl_ms) => Some(node.wall_ms() + ttl_ms),
        _ => None,
    };
    match op {
        Set | SetExpiring | Delete => {
            let write = match op {
                Delete => rkv_kv::Write::Delete,
                _ => rkv_kv::Write::Value { body, at_ms },
            };
            reply(|done| node.keys().put(keyspace, key, write, options, done)).await?;
        }
        Expire(_) | Persist => {
            let when = at_ms.map_or(ExpiryCondition::Set, |_| ExpiryCondition::Always);
            let change = ExpiryChange { at_ms, when };
            reply(|done| node.expiry().change(keyspace, key, change, options, done)).await?;
        }
        SetField(field) | DeleteField(field) => {
            let (of, name) = (Collection::Hash, Bytes::from(field.to_string()));
            let parts = vec![(name.clone(), (op == SetField(field)).then_some(body))];
            let read = reply(|done| {
                node.collection_writer()
                    .read(keyspace, key, (of, vec![name]), done)
            });
            let change = (Change { of, parts }, read.await?);
            reply(|done| {
                node.collection_writer()
                    .apply(keyspace, key, change, options, done)
            })
            .await?;
        }
        Increment => {
            reply(|done| node.counters().add(keyspace, key, 1, done)).await?;
        }
        AddSibling | ReplaceSiblings => {
            let read = reply(|done| {
                node.siblings()
                    .get(keyspace, key, &GetOptions::default(), done)
            });
            let seen = if op == AddSibling {
                CausalContext::default()
            } else {
                read.await?.seen
            };
            let sibling = Sibling {
                body: Some(body),
                over: Replaces::These(seen),
                ends: None,
            };
            reply(|done| node.siblings().put(keyspace, key, sibling, options, done)).await?;
        }
        Flush => {
            reply(|done| node.flusher().flush(keyspace, done)).await?;
        }
    }
    Ok(())
}

impl Sites {
    /// Sends a request. Returns whether it was applied, or `None` if that is unknown.
    async fn request(
        &self,
        site: usize,
        name: &'static str,
        key: &Bytes,
        op: Op,
        body: Bytes,
    ) -> Option<bool> {
        // Such a write is on the coordinator's replica long before it reaches the others.
        let delay_ms = if op == Set {
            self.runtime.pick(&[0, 0, 800])
        } else {
            0
        };
        let (runtime, own_key, began_ms) =
            (self.runtime.clone(), key.clone(), self.runtime.now_ms());
        let call = self.runtime.call(site, move |it| async move {
            runtime.outbox.lock().delay_ms = delay_ms;
            Ok((
                it.node().me().clone(),
                execute(it.node(), name, &own_key, op, body).await,
            ))
        });
        let result = call.await;
        self.log(|| format!("{op:?} of {key:?} at site {site} since {began_ms}: {result:?}"));
        match result.map(|(_, result)| result) {
            Ok(Ok(())) => {
                self.note_acknowledged();
                Some(true)
            }
            Ok(Err(error)) if !error.was_maybe_applied() => Some(false),
            _ => {
                self.ledger.borrow_mut().unanswered.push(key.clone());
                None
            }
        }
    }

    /// Returns the primary, or with `sites=both` any site that has its copy.
    fn writable_site(&self) -> usize {
        match self.plan.is_shared && !self.verdict.borrow().based.is_empty() {
            true => self.runtime.pick(&SITES),
            false => self.link.state.lock().primary,
        }
    }

    /// Writes until the faults have ended.
    pub(super) async fn write(&self) {
        let numbers = futures::stream::unfold(0, |number| async move {
            self.pause_unless_over(1..600)
                .await
                .then_some((number, number + 1))
        });
        numbers
            .for_each_concurrent(None, |it| self.write_key(it))
            .await;
    }

    async fn write_key(&self, number: u64) {
        let runtime = &self.runtime;
        let (keyspace, (letter, ops, lasting_from)) = match runtime.random(0..8) {
            0 => (DEFAULT, ('c', &[Increment; 3][..], 0)),
            1 | 2 if self.plan.keyspaces.contains(&CARTS) => (CARTS, runtime.pick(SIBLING_STORIES)),
            _ => (DEFAULT, runtime.pick(STORIES)),
        };
        let (key, created_ms) = match (letter, lasting_from) {
            ('c', 0) => (Bytes::from(runtime.pick(&COUNTERS)), 0),
            _ => (format!("{letter}{number}").into(), runtime.now_ms()),
        };
        let mut deleted_ms = None;
        for (step, op) in ops.iter().enumerate() {
            let max_pause_ms = runtime.pick(&[200, 3_000, 8_000, 20_000]);
            if step > 0 && !self.pause_unless_over(0..max_pause_ms).await {
                return;
            }
            let (site, body) = (self.writable_site(), Bytes::from(step.to_string()));
            let after_delete_ms = deleted_ms.map(|ms| runtime.now_ms().saturating_sub(ms));
            let is_applied = self.request(site, keyspace, &key, *op, body.clone()).await;
            if *op == Delete {
                // A DEL with an unknown result can take effect at any time.
                deleted_ms = Some(is_applied.map_or(u64::MAX, |_| runtime.now_ms()));
            }
            if is_applied == Some(false) {
                let rejected = (key.clone(), body.clone());
                self.ledger.borrow_mut().rejected.push(rejected);
            }
            if step >= lasting_from && is_applied != Some(false) {
                self.ledger.borrow_mut().writes.push(Write {
                    site,
                    keyspace,
                    key: key.clone(),
                    value: (*op != Increment).then_some(body),
                    created_ms,
                    after_delete_ms,
                    acknowledged_ms: is_applied.map(|_| runtime.now_ms()),
                });
            }
        }
    }

    pub(super) async fn write_timed_keys(&self, moment: Moment) {
        let site = match (moment, self.plan.is_shared && self.is_linked()) {
            (Moment::EarlyInScenario, true) => self.plan.victim,
            (Moment::LateInScenario, true) => 1 - self.plan.victim,
            _ => self.writable_site(),
        };
        if self.plan.flushes && matches!(moment, Moment::EarlyInScenario) {
            self.request(site, DEFAULT, &Bytes::new(), Flush, Bytes::new())
                .await;
        }
        for (key, ops) in TIMED_STORIES {
            if let Some(op) = ops.get(moment as usize) {
                self.request(site, DEFAULT, &key.into(), *op, "0".into())
                    .await;
            }
        }
    }

    pub(super) async fn flush_sometimes(&self) {
        while self.plan.flushes && self.pause_unless_over(1_000..60_000).await {
            let (site, name) = (self.writable_site(), self.runtime.pick(self.plan.keyspaces));
            if self
                .request(site, name, &Bytes::new(), Flush, Bytes::new())
                .await
                == Some(true)
            {
                self.count("flush");
            }
        }
    }

    /// Gives the future standby a flush and a key, neither of which may reach the primary.
    pub(super) async fn write_earlier_data(&self) {
        for op in [Flush, Set] {
            self.request(1, DEFAULT, &EARLIER_KEY.into(), op, "v".into())
                .await;
        }
    }

    /// Sets or deletes [`RETURNED_KEY`] on the first primary, until that is acknowledged.
    pub(super) async fn write_returned_key(&self, exists: bool) {
        let op = if exists { Set } else { Delete };
        self.write_until_applied(0, RETURNED_KEY, op).await;
    }

    /// Repeats a request for a key of the default keyspace until it is acknowledged.
    pub(super) async fn write_until_applied(&self, site: usize, key: &'static str, op: Op) {
        let key = key.into();
        while self.request(site, DEFAULT, &key, op, "v".into()).await != Some(true) {
            self.runtime.pause(100..500).await;
        }
    }

    /// Reads a counter as a client does.
    pub(super) async fn read_counter(&self, site: usize, key: Bytes) -> Option<Bytes> {
        self.insist(site, |it| async move {
            let (node, failed) = (it.node(), |error: KvError| unavailable(&error.to_string()));
            let keyspace = node.catalog().keyspace(None).map_err(failed)?;
            let read = reply(|done| {
                node.keys()
                    .get(&keyspace, &key, &GetOptions::default(), done)
            });
            let object = read.await.map_err(failed)?.object;
            Ok(object.and_then(|it| it.read(node.wall_ms()).cloned()))
        })
        .await
    }
}
