//! Turns the configuration key `default.n` into the keyspace property `n`.
//!
//! Older releases apply `default.n` to every keyspace without the property, so a change of the
//! configuration changes n without copying any key. The claimant therefore records a low value in
//! the keyspaces, where all releases honour it. See `Recording default.n` in `ALGORITHM.md`.
//!
//! **Invariant:** no keyspace depends on `default.n` when the ring
//! [begins to ignore it](Ring::ignores_default_n).

use super::{Keyspace, KeyspaceChange, Properties};
use crate::ring::Ring;

impl Ring {
    /// Returns whether a keyspace without the property `n` uses N, whatever `default.n` is.
    #[doc(hidden)]
    pub fn ignores_default_n(&self) -> bool {
        self.low_default_n == Some(self.replicas)
    }

    /// Returns the n of a keyspace without that property, on a node that is configured with
    /// `default_n`. `None` stands for N.
    #[doc(hidden)]
    pub fn fallback_n(&self, default_n: Option<u8>) -> Option<u8> {
        default_n.filter(|_| !self.ignores_default_n())
    }

    /// Returns this first ring with the `default.n` of its founder.
    #[doc(hidden)]
    pub fn with_default_n(mut self, default_n: Option<u8>) -> Ring {
        self.low_default_n = None;
        self.record_default_n(default_n, true);
        self
    }

    /// Applies the claimant's `default_n` if `change` has created a keyspace without the property
    /// `n`, or has reset it.
    pub(crate) fn apply_default_n(&mut self, change: &KeyspaceChange, default_n: Option<u8>) {
        let name = match change {
            KeyspaceChange::Create { name, .. } => name,
            KeyspaceChange::Set { name, settings } if settings.0.contains_key("n") => name,
            _ => return,
        };
        let Some(n) = self.n_to_record(default_n) else {
            return;
        };
        let keyspaces = self.keyspaces.0.values_mut();
        for keyspace in keyspaces.filter(|keyspace| keyspace.name == *name && lacks_n(keyspace)) {
            keyspace.properties.set_n(n);
        }
    }

    /// Records the claimant's `default_n` in the keyspaces that depend on that key. The ring then
    /// ignores the key, if it is no longer needed and `can_all_ignore` says that every member will.
    pub(crate) fn record_default_n(&mut self, default_n: Option<u8>, can_all_ignore: bool) {
        if !self.timestamp_order || self.ignores_default_n() {
            return;
        }
        let low_n = self.below_replicas(default_n);
        let is_unchanged = low_n.is_some() && low_n == self.low_default_n;
        self.low_default_n = self.low_default_n.max(low_n);
        // A standby soon resets n to that of its primary, so it must ignore the key at once.
        let is_standby = self.is_read_only() && self.change_log.quorum.pairing.is_some();
        if is_standby && !can_all_ignore {
            return;
        }
        if let Some(n) = self.n_to_record(default_n) {
            if is_standby {
                self.set_missing_n(low_n.or(self.low_default_n).unwrap_or(n));
            } else if is_unchanged || self.has_sole_member() {
                self.set_missing_n(n);
            } else {
                self.change_missing_n(n);
            }
            let mut keyspaces = self.keyspaces.all();
            if keyspaces.any(|(_, keyspace)| depends_on_default_n(keyspace)) {
                return;
            }
        }
        // While the key is low, an older release may still create a keyspace that depends on it.
        if can_all_ignore && (low_n.is_none() || is_standby) {
            self.low_default_n = Some(self.replicas);
        }
    }

    /// Returns the property `n` that stands for `default_n`. `None` if no member is known to use a
    /// low value, so that the property can stay unset.
    fn n_to_record(&self, default_n: Option<u8>) -> Option<u8> {
        let was_low = self.below_replicas(self.low_default_n).is_some();
        (self.below_replicas(default_n)).or(was_low.then_some(self.replicas))
    }

    fn below_replicas(&self, n: Option<u8>) -> Option<u8> {
        n.filter(|n| *n < self.replicas)
    }

    /// Sets the property `n` where it is missing, except while it is changing.
    fn set_missing_n(&mut self, n: u8) {
        for keyspace in self.keyspaces.0.values_mut() {
            if lacks_n(keyspace) && keyspace.replica_change.is_none() {
                keyspace.properties.set_n(n);
            }
        }
    }

    /// Like [`Ring::set_missing_n`], through a change of n, because the keys may have been written
    /// with another value. Each node reads with its own until they have been copied.
    fn change_missing_n(&mut self, n: u8) {
        let before = self.keyspaces.clone();
        self.set_missing_n(n);
        if (self.keyspaces.begin_replica_changes(&before, self.epoch)).is_err() {
            self.keyspaces = before;
        }
    }
}

fn lacks_n(keyspace: &Keyspace) -> bool {
    !keyspace.dropped && keyspace.rule.is_eventual() && keyspace.properties.n.is_none()
}

fn depends_on_default_n(keyspace: &Keyspace) -> bool {
    let previous = keyspace.previous_properties();
    lacks_n(keyspace) || previous.is_some_and(|properties| properties.n.is_none())
}

impl Properties {
    /// Sets n, and lowers the quorums that exceed it, as requests do.
    fn set_n(&mut self, n: u8) {
        self.n = Some(n);
        for quorum in [&mut self.r, &mut self.w, &mut self.pr, &mut self.pw] {
            *quorum = quorum.map(|quorum| quorum.min(n));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum_log::Pairing;
    use crate::{ClusterId, Member, PartitionCount, Status};

    fn founded(default_n: Option<u8>) -> Ring {
        let partitions = PartitionCount::new(8).unwrap();
        let member = Member::for_test(0, Status::Valid);
        let ring = Ring::found(ClusterId(1), "rkv", partitions, 3, "a".into(), member);
        ring.with_current_features().with_default_n(default_n)
    }

    /// Returns the ring of two older nodes whose claimant has had `default.n=1`.
    fn of_older_release() -> Ring {
        let mut ring = founded(None);
        ring.members
            .insert("b".into(), Member::for_test(1, Status::Valid));
        ring.low_default_n = Some(1);
        ring
    }

    /// Returns the n of `default`, and whether its keys are being copied.
    fn state(ring: &Ring) -> (Option<u8>, bool) {
        let keyspace = &ring.keyspaces.0[&0];
        (keyspace.properties.n, keyspace.is_copying())
    }

    #[test]
    fn founder_records_only_a_low_value() {
        assert_eq!(state(&founded(Some(1))), (Some(1), false));
        for ring in [founded(None), founded(Some(3))] {
            assert!(ring.keyspaces.is_default() && ring.ignores_default_n());
        }
    }

    #[test]
    fn keys_are_copied_unless_the_ring_confirms_the_value() {
        for (default_n, n, is_copying) in [(Some(1), 1, false), (Some(2), 2, true), (None, 3, true)]
        {
            let mut ring = of_older_release();
            ring.record_default_n(default_n, true);
            assert_eq!(state(&ring), (Some(n), is_copying));
            assert!(!ring.ignores_default_n());
        }
    }

    #[test]
    fn standby_records_the_value_only_when_it_can_ignore_the_key() {
        let mut ring = of_older_release();
        ring.change_log.standby.read_only = true;
        ring.change_log.quorum.pairing = Some(Pairing::default());
        ring.record_default_n(Some(1), false);
        assert_eq!(state(&ring), (None, false));
        ring.record_default_n(Some(1), true);
        assert_eq!(state(&ring), (Some(1), false));
        assert!(ring.ignores_default_n());
    }
}
