//! Executes a [`Plan`]: first the key's own record if it needs one, then all elements concurrently.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::PutOutcome;
use rkv_quorum::policy::PutPolicy;
use rkv_quorum::put::WriteOp;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::Settings;
use rkv_ring::{AdminError, KeyspaceChange, Slot};

use super::{ChangeOutcome, CollectionWriter};
use crate::Caller;
use crate::collections::fan_out::fan_out;
use crate::collections::plan::Plan;
use crate::collections::{element_location, key_location};
use crate::coordinate::KeyLocation;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::metrics::Op;

/// Maximum number of elements of a change that take the sole-owner path.
const MAX_INLINE_ELEMENTS: usize = 1_024;

/// The puts of one change.
pub(crate) struct ElementPuts {
    pub(crate) keyspace: Keyspace,
    pub(crate) key: Bytes,
    /// The names and values; `None` removes the element.
    pub(crate) elements: Vec<(Bytes, Option<Bytes>)>,
    pub(in crate::collections) plan: Plan,
    pub(crate) policy: PutPolicy,
    /// The deadline, in monotonic milliseconds.
    pub(crate) until_ms: u64,
    /// Set if the ring is known to allow elements in the keyspace.
    pub(crate) is_known: bool,
}

impl ElementPuts {
    /// Returns the policy with the remaining time as its timeout.
    fn policy_at(&self, now_ms: u64) -> PutPolicy {
        PutPolicy {
            timeout_ms: self.until_ms.saturating_sub(now_ms),
            ..self.policy
        }
    }

    fn location_of(&self, name: &[u8]) -> KeyLocation {
        element_location(&self.keyspace, &self.key, self.plan.of, name)
    }

    /// Returns the outcome in which every element has failed with `error`.
    fn failed(self, error: &KvError) -> ChangeOutcome {
        let mut outcome = ChangeOutcome::default();
        for (name, _) in self.elements {
            outcome.fail(name, error.clone());
        }
        outcome
    }
}

impl CollectionWriter {
    /// Executes `puts`. If necessary, first enables collections in the ring, which requires all
    /// members to support them.
    pub(in crate::collections) fn execute(
        self: &Arc<Self>,
        puts: ElementPuts,
        done: Done<ChangeOutcome>,
    ) {
        // The ring's version does not suffice: the feature that raised it may be removed again.
        if puts.is_known || self.reader.allows_collections(&puts.keyspace) {
            return self.put_first_record(puts, done);
        }
        if puts.elements.iter().all(|(_, value)| value.is_none()) {
            return done(ChangeOutcome::default());
        }
        let change = KeyspaceChange::Set {
            name: puts.keyspace.name.clone(),
            settings: Settings::of(&[("collections", "true")]),
        };
        let writer = self.clone();
        let then = Box::new(move |result: Result<AdminReply, AdminError>| match result {
            Ok(_) => writer.put_first_record(puts, done),
            Err(rejection) => {
                let why = rejection.message();
                writer.reject(puts, &KvError::NoCollections { why }, done);
            }
        });
        self.ring_requests
            .submit(Caller::Node, AdminRequest::Keyspace(change), then);
    }

    /// Counts and fails puts that were not started.
    fn reject(&self, puts: ElementPuts, error: &KvError, done: Done<ChangeOutcome>) {
        self.records.count_rejection(Op::Put, error);
        done(puts.failed(error));
    }

    fn put_first_record(self: &Arc<Self>, mut puts: ElementPuts, done: Done<ChangeOutcome>) {
        if let Err(error) = self.clock.check_drift() {
            return self.reject(puts, &error, done);
        }
        let Some(write_op) = puts.plan.first.take() else {
            return self.put_elements(puts, ChangeOutcome::default(), done);
        };
        let location = key_location(&puts.keyspace, &puts.key);
        let (policy, stamp) = (puts.policy_at(self.node.now_ms()), self.stamp(&puts.plan));
        let writer = self.clone();
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                puts.plan.first_stored(put.stamp);
                let outcome = ChangeOutcome {
                    replicas: put.replicas,
                    ..ChangeOutcome::default()
                };
                writer.put_elements(puts, outcome, done);
            }
            Err(error) => done(puts.failed(&error)),
        });
        self.records
            .start_put_at(location, (write_op, stamp), policy, callback);
    }

    /// Writes the elements. `outcome` has the replicas of the first record, if there was one.
    fn put_elements(
        self: &Arc<Self>,
        puts: ElementPuts,
        mut outcome: ChangeOutcome,
        done: Done<ChangeOutcome>,
    ) {
        let mut may_have_record = !outcome.replicas.is_empty();
        let policy = puts.policy_at(self.node.now_ms());
        let (stored, may_be_stored) = self.put_inline(&puts, &policy, &mut outcome);
        if stored == puts.elements.len() {
            return done(outcome);
        }
        let record = puts.plan.record();
        let record = record.map(|it| (key_location(&puts.keyspace, &puts.key), it));
        let elements = puts.elements[stored..].iter();
        let elements =
            elements.map(|(name, body)| (puts.location_of(name), puts.plan.element(body.clone())));
        let has_record = record.is_some();
        let all = Vec::from_iter(record.into_iter().chain(elements));

        let (writer, last_time) = (self.clone(), before(&puts.plan));
        let put = move |(location, write_op): (KeyLocation, WriteOp), done| {
            let write = (write_op, writer.clock.after(&last_time));
            writer.records.start_put_at(location, write, policy, done);
        };
        let callback = move |results: Vec<Result<PutOutcome, KvError>>| {
            let mut results = results.into_iter();
            if let Some(result) = results.by_ref().take(usize::from(has_record)).next() {
                may_have_record |= result
                    .as_ref()
                    .map_or_else(KvError::was_maybe_applied, |_| true);
                match result {
                    Ok(put) => outcome.replicas.extend(put.replicas),
                    Err(error) => outcome.incomplete = Some(error),
                }
            }
            let results = Vec::from_iter(results);
            // A record without any element can still replace a value that the read has missed.
            let has_only_record =
                may_have_record && stored == 0 && results.iter().all(Result::is_err);
            let names = puts.elements.into_iter().map(|(name, _)| name);
            for ((index, name), result) in names.enumerate().skip(stored).zip(results) {
                let result =
                    result.map_err(|error| match has_only_record || index < may_be_stored {
                        true => error.partially_applied(),
                        false => error,
                    });
                outcome.add(name, result);
            }
            done(outcome);
        };
        fan_out(all, Box::new(put), None, Box::new(callback));
    }

    /// Writes the leading elements on the sole-owner path, if it applies. Returns how many are
    /// stored, and how many may be.
    fn put_inline(
        &self,
        puts: &ElementPuts,
        policy: &PutPolicy,
        outcome: &mut ChangeOutcome,
    ) -> (usize, usize) {
        let mut stamps = Vec::new();
        let elements = puts.elements.iter().take(MAX_INLINE_ELEMENTS);
        let objects = elements.map(|(name, body)| {
            let stamp = self.stamp(&puts.plan);
            stamps.push(stamp);
            let object = puts.plan.element(body.clone()).stamped(stamp);
            (puts.location_of(name).key, object)
        });
        let place = (puts.keyspace.id, Slot::of(&puts.key));
        let inline = self.records.put_all_inline(place, objects, policy);
        let inline = inline.unwrap_or_default();
        outcome.stamp = stamps[..inline.stored].last().copied();
        outcome.last_element_at = outcome.replicas.len();
        outcome.replicas.extend(inline.replicas);
        (inline.stored, inline.may_be_stored)
    }

    /// Returns a new timestamp with the time of `plan`. Later calls return higher ones.
    fn stamp(&self, plan: &Plan) -> Timestamp {
        self.clock.after(&before(plan))
    }
}

/// Returns the last timestamp before the time of `plan`.
fn before(plan: &Plan) -> Timestamp {
    Timestamp::last_of(plan.time.saturating_sub(1))
}
