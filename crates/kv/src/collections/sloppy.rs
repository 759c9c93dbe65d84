//! Keeps multi-record values writable while most of a key's owners are unreachable.
//!
//! Every write of an element starts with a read of its key. With sloppy quorums, fallbacks answer
//! that read from their hints, even if they have none. Such a read is *partial*: it shows the
//! writes of this side of a partition, but may miss any other state of the key. A writer therefore
//! relies on nothing in it, and writes records that merge correctly with whatever it has missed.
//!
//! - **No element is overwritten.** A sibling has a unique name. A counter starts a new element,
//!   and continues it only while reads return exactly its last write (see `counter`). Elements
//!   merge by timestamp, so a hint that is delivered twice changes nothing.
//! - **The collection version is new.** The version that was read may have been deleted, replaced
//!   or flushed elsewhere. The new one is above every earlier watermark, and deletes nothing,
//!   because the elements of all versions above the watermark are visible together. A hash, set or
//!   sorted set with a TTL keeps its version, because a new one would end a TTL that is not
//!   [lasting](rkv_ring::Ring::lasting_ttls). A lasting one applies even if the writer missed it.
//! - **A new version of a string restates the TTL that the writer saw**, or that there was none.
//!   Counters and siblings have one expiry for all versions, so an expiry that the writer missed
//!   would otherwise remove the write, even if it had passed long before.
//! - **Deletions by name are always written**, since the element may exist elsewhere.
//!
//! The other side may in turn expire or recreate the key unseen. A sibling therefore gets a new
//! version whenever w members are unreachable. A counter gets one only with a new element, because
//! an element that moved to a newer version would restore increments that a DEL had removed. So a
//! DEL, SET or expiry of a counter also removes later increments to elements that predate it.
//!
//! In a keyspace that two sites write, a read is also partial while this site lags behind the other,
//! except for a counter: its owners are reachable, so it continues its element.
//!
//! Either side may change the TTL of a hash, set or sorted set unseen. With lasting TTLs, two rules
//! apply after a partial read, and while w members are unreachable:
//!
//! - **Creating an expired collection again does not raise the watermark.** The expiry goes on
//!   hiding the old elements, until a merge replaces it or a new TTL turns it into a watermark.
//! - **The first write after a change of the TTL raises the version to the time of that change.**
//!   Its elements are then above a watermark that the other side derives from an earlier TTL.
//!
//! All of these records are valid for every release that supports the value's type.

use rkv_quorum::object::{CollectionVersion, Expiry, Object};
use rkv_quorum::outcome::Replicas;
use rkv_quorum::policy::{PutPolicy, majority};
use rkv_quorum::put::WriteOp;
use rkv_quorum::tally::Role;
use rkv_ring::NodeName;
use rkv_vnode::{Host, View};

use crate::keyspace::Keyspace;
use crate::store::Reachable;

/// How long other nodes rely on a counter's restated TTL instead of restating it again, which would
/// undo an EXPIRE that its creator is about to write.
const RENEWAL_REUSE_MS: u64 = 2_000;

/// Returns whether enough members are unreachable to accept writes with a quorum of `w`.
pub(super) fn may_be_partitioned(view: &View, w: u8) -> bool {
    let is_down = |node: &&NodeName| view.known(node) == Some(false);
    view.peers().filter(is_down).count() >= usize::from(w)
}

/// Returns whether another site may have written to `keyspace` unseen for more than a moment.
pub(super) fn lags_other_site(host: &Host, keyspace: u32) -> bool {
    let view = host.view_now();
    let log = || view.ring().keyspaces.log_of(keyspace);
    view.ring().is_shared(keyspace) && log().is_none_or(|it| !host.log_limits(it.0).is_current)
}

/// Returns whether the other site may reap `collection` as empty before a new element arrives. It
/// would then take that element for a deleted one.
pub(super) fn may_be_reaped_elsewhere(
    host: &Host,
    keyspace: u32,
    collection: CollectionVersion,
) -> bool {
    let age_ms = || {
        host.wall_ms()
            .saturating_sub(collection.as_stamp().wall_ms())
    };
    host.view_now().ring().is_shared(keyspace)
        && age_ms() > host.vnode_settings().delete_grace_ms / 2
}

/// Returns `keyspace` with defaults under which the reads that belong to a write succeed whenever
/// the write itself can. Strict quorums still apply.
pub(super) fn for_write(keyspace: &Keyspace, policy: PutPolicy, reachable: Reachable) -> Keyspace {
    let mut keyspace = keyspace.clone();
    let defaults = &mut keyspace.defaults;
    defaults.notfound_ok = true;
    let r = defaults.r.unwrap_or(majority(policy.n));
    if !reachable.has_replicas(r) {
        (defaults.r, defaults.w) = (Some(r.min(policy.w)), Some(policy.w));
    }
    keyspace
}

/// Returns whether a fallback is among the replicas that replied.
pub(super) fn has_fallback(replicas: &Replicas) -> bool {
    replicas.iter().any(|it| it.role == Role::Fallback)
}

/// Returns the write of a new version of the counter whose record was read as `head`. It keeps a
/// live string's base value and TTL, and deletes anything else that `head` refers to.
pub(super) fn renewal(head: Option<Object>, wall_ms: u64) -> WriteOp {
    let version = head.as_ref().map(|it| *it.version()).unwrap_or_default();
    let is_text = version.is_text() && version.collection_at(wall_ms).is_some();
    // A renewal writes its expiry and the version that it applies to with one timestamp.
    let is_recent_renewal = |expiry: &Expiry| {
        let is_renewal = expiry.of != expiry.stamp && expiry.of.time == expiry.stamp.time;
        is_renewal && wall_ms < expiry.stamp.wall_ms() + RENEWAL_REUSE_MS
    };
    match head {
        Some(above) if is_text && version.deadline().is_some_and(is_recent_renewal) => {
            WriteOp::Text { above }
        }
        above if is_text || version.is_live(wall_ms) => WriteOp::Renew {
            above,
            at_ms: version.ends_ms(),
        },
        _ => WriteOp::Renew {
            above: version.all_seen().map(Object::tombstone),
            at_ms: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;

    use super::*;

    #[test]
    fn joining_a_new_counter_does_not_undo_the_expire_of_its_creator() {
        let at = |ms: u64| Timestamp {
            time: ms << 16,
            boot: 1,
            seq: 0,
        };
        let created = renewal(None, 1_000).stamped(at(1_000));
        let ttl_after_join = |wall_ms| {
            let mut head = renewal(Some(created.clone()), wall_ms).stamped(at(wall_ms));
            head.merge(&Object::deadline(Expiry {
                at_ms: Some(2_000),
                stamp: at(1_002),
                of: created.version().ending().unwrap(),
            }));
            head.version().ends_ms()
        };
        assert_eq!(ttl_after_join(1_001), Some(2_000));
        assert_eq!(ttl_after_join(9_000), None, "an unseen expiry is replaced");
    }
}
