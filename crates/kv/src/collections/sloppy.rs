//! The quorum of the read with which every write of an element starts.
//!
//! With sloppy quorums, fallbacks answer that read from their hints, even if they have none. Such a
//! read is *partial*: it shows the writes of this side of a partition, but may miss any other state
//! of the key. `plan` explains why the write is correct regardless.

use std::borrow::Cow;

use rkv_quorum::outcome::Replicas;
use rkv_quorum::policy::{PutPolicy, majority};
use rkv_quorum::tally::Role;

use crate::keyspace::Keyspace;
use crate::store::Reachable;

/// Returns `keyspace` with defaults under which the reads that belong to a write succeed whenever
/// the write itself can. Strict quorums still apply.
///
/// If write quorums intersect each other, these reads intersect them too. The write's timestamp is
/// then above every acknowledged one, whatever the clocks say.
pub(super) fn for_write(
    keyspace: &Keyspace,
    policy: PutPolicy,
    reachable: Reachable,
) -> Cow<'_, Keyspace> {
    let PutPolicy { n, w, .. } = policy;
    let usual = keyspace.defaults.r.unwrap_or(majority(n));
    let mut defaults = keyspace.defaults;
    defaults.notfound_ok = true;
    if w >= majority(n) && usual <= n - w {
        defaults.r = Some(n - w + 1);
    } else if !reachable.has_replicas(usual, &defaults) {
        (defaults.r, defaults.w) = (Some(usual.min(w)), Some(w));
    }
    match defaults == keyspace.defaults {
        true => Cow::Borrowed(keyspace),
        false => Cow::Owned(Keyspace {
            defaults,
            ..keyspace.clone()
        }),
    }
}

/// Returns whether a fallback is among the replicas that replied.
pub(super) fn has_fallback(replicas: &Replicas) -> bool {
    replicas.iter().any(|it| it.role == Role::Fallback)
}
