//! Adapts a write to a cluster, or a second site, that has not been upgraded to ring version 15.
//!
//! An older node does not derive the metadata record from an element, so the writer sends the
//! record too. It also handles expiry differently. The comment on each rule names the difference
//! that the rule compensates for.

use rkv_quorum::object::{Collection, Expiry, Object};
use rkv_quorum::put::WriteOp;

use super::{Intent, Plan, Rules, Writer};
use crate::collections::KeyRead;

/// How long after a renewal (see `renewal`) other writers skip their own. A second renewal could
/// overwrite the EXPIRE that typically follows the creation of a counter.
const RENEWAL_REUSE_MS: u64 = 2_000;

/// Adapts the plan of a write that sets elements. If the read found the key expired, `replacement`
/// is the put of a new metadata record that deletes the expired data.
pub(super) fn adapt(
    plan: &mut Plan,
    read: &KeyRead,
    intent: Intent,
    replacement: Option<WriteOp>,
    writer: Writer,
) {
    plan.sends_record = true;
    let head = read.head.as_ref().map(|it| *it.version());
    let head = head.unwrap_or_default();
    match plan.of {
        _ if intent != Intent::Add => {}
        // On older nodes, the expiry of a counter or of siblings also hides all later versions. The
        // write must therefore replace an expiry that the read may have missed, or that has passed.
        Collection::Text if read.is_partial => plan.first = Some(renewal(read, writer.wall_ms)),
        Collection::Text => plan.first = plan.first.take().or(replacement),
        // When an older node sets a new TTL on a recreated collection, it deletes the expired
        // elements only up to the previous expiry's timestamp. Later versions would reappear.
        _ if plan.has_ttl => plan.cap = head.deadline().map(|it| it.stamp.time),
        // Without lasting TTLs, an expiry applies only to the versions up to its own timestamp.
        // Reuse the current version, so that a concurrent EXPIRE applies to this write.
        _ if writer.rules == Rules::Original && !read.is_partial && replacement.is_none() => {
            let current = head.collection().filter(|it| it.of == plan.of);
            plan.cap = current.map(|it| it.time);
        }
        _ => {}
    }
}

/// Returns the put of a *renewal*: a new version of a counter or of siblings that also rewrites the
/// TTL that was read, and so replaces any expiry that `read` has missed.
///
/// It keeps a live string, including the base value that SET wrote, and deletes anything else. In
/// the two cases below, it writes only the new version and leaves the expiry unchanged.
fn renewal(read: &KeyRead, wall_ms: u64) -> WriteOp {
    let head: Option<Object> = read.head.clone();
    let version = head.as_ref().map(|it| *it.version()).unwrap_or_default();
    let is_text = version.is_text() && version.collection_at(wall_ms).is_some();
    // A renewal is recognised by an expiry with the same time as the version that it refers to. `of
    // == stamp` would be a SET with a TTL.
    let is_recent_renewal = |expiry: &Expiry| {
        let is_renewal = expiry.of != expiry.stamp && expiry.of.time == expiry.stamp.time;
        is_renewal && wall_ms < expiry.stamp.wall_ms() + RENEWAL_REUSE_MS
    };
    match head {
        Some(above) if is_text && version.deadline().is_some_and(is_recent_renewal) => {
            WriteOp::Text { above }
        }
        // The current version was written after an expiry had passed, for example by the other
        // site. Replacing that expiry would make the expired elements visible again.
        Some(above) if is_text && version.buries(wall_ms) > version.delete_watermark() => {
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
        let created = renewal(&KeyRead::default(), 1_000).stamped(at(1_000));
        let read = KeyRead {
            head: Some(created.clone()),
            ..KeyRead::default()
        };
        let ttl_after_join = |wall_ms| {
            let mut head = renewal(&read, wall_ms).stamped(at(wall_ms));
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
