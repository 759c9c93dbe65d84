//! Finds the replicas that need read repair.

use rkv_ring::NodeName;

use crate::object::Version;

/// Returns the nodes in `answers` that do not cover `merged`, in their original order. A node that
/// stores nothing is included. A node with an equal digest is not, even if it has dropped the body
/// of an expired value. Nor is one whose metadata record shows the same elements.
pub fn behind<'a>(
    answers: impl IntoIterator<Item = (&'a NodeName, Option<&'a Version>)>,
    merged: &Version,
) -> impl Iterator<Item = &'a NodeName> {
    let suffices = |stored: &Version| stored.covers(merged) || stored.shows_same_elements(merged);
    let lacks = move |stored: Option<&Version>| !stored.is_some_and(suffices);
    answers
        .into_iter()
        .filter(move |(_, stored)| lacks(*stored))
        .map(|(node, _)| node)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::clock::Timestamp;
    use crate::object::{Expiry, Object};

    #[test]
    fn only_older_and_missing_replicas_need_repair() {
        let stamp = |time| Timestamp {
            time,
            boot: 1,
            seq: 0,
        };
        let new = Object::value_until(stamp(2), Bytes::from_static(b"x"), 10);
        let old = Object::tombstone(stamp(1));
        let mut stub = new.clone();
        stub.shrink(10);
        let mut longer = new.clone();
        let at_ms = Some(20);
        longer.merge(&Object::deadline(Expiry {
            at_ms,
            stamp: stamp(3),
            of: stamp(2),
        }));
        let names = ["new", "none", "old", "stub", "longer"].map(NodeName::from);
        let held = [Some(&new), None, Some(&old), Some(&stub), Some(&longer)];
        let answers = || names.iter().zip(held.map(|o| o.map(Object::version)));
        let found: Vec<_> = behind(answers(), new.version())
            .map(NodeName::as_str)
            .collect();
        assert_eq!(found, ["none", "old"]);
        let found: Vec<_> = behind(answers(), longer.version())
            .map(NodeName::as_str)
            .collect();
        assert_eq!(found, ["new", "none", "old", "stub"]);
    }
}
