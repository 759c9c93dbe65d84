//! Tests reads, TTLs and readiness on a side without a majority of the owners, with sloppy
//! quorums.

use rkv_kv::{ExpiryChange, ExpiryCondition};

use super::*;

const COLLECTIONS: &[(&str, &str)] = &[("collections", "true")];
const TTL_MS: u64 = 5_000;

impl Cluster {
    /// Sends EXPIRE, or PERSIST for `None`. Returns whether it wrote.
    fn expire(&mut self, node: usize, ttl_ms: Option<u64>) -> Result<bool, KvError> {
        let change = ExpiryChange {
            at_ms: ttl_ms.map(|ttl_ms| self.wall_ms() + ttl_ms),
            when: ttl_ms.map_or(ExpiryCondition::Set, |_| ExpiryCondition::Always),
        };
        let outcome = self.run(node, |core, space, done| {
            core.expiry()
                .change(space, KEY, change, &PutOptions::default(), done);
        });
        outcome.map(|outcome| outcome.put.is_some())
    }

    fn fails_get(&mut self, node: usize) -> bool {
        let options = GetOptions::default();
        self.run(node, |core, space, done| {
            core.keys().get(space, KEY, &options, done)
        })
        .is_err()
    }

    fn hset(&mut self, node: usize, field: &'static str) {
        self.change(node, Collection::Hash, field, true);
    }

    /// Returns whether `node` has started, and whether it can write all keys.
    fn readiness(&mut self, node: usize) -> (bool, bool) {
        let result = self.run(node, |core, space, done| {
            let unwritable = core.readiness().unwritable_partitions(space, &[]);
            done(unwritable.map(|count| (core.readiness().has_started(), count == 0)));
        });
        result.unwrap()
    }
}

/// Returns a cluster in which a hash has a TTL, and a side without owners has added a field to it.
fn hash_written_without_owners(is_upgraded: bool) -> Cluster {
    let mut cluster = Cluster::sloppy_with(COLLECTIONS, is_upgraded);
    cluster.hset(0, "old");
    assert_eq!(cluster.expire(0, Some(TTL_MS)), Ok(true));
    cluster.partition(&[3, 4]);
    cluster.hset(4, "new");
    cluster
}

#[test]
fn hash_expires_as_a_whole_after_a_write_that_missed_its_ttl() {
    for heals_in_time in [true, false] {
        let mut cluster = hash_written_without_owners(true);
        if heals_in_time {
            cluster.heal();
            assert_eq!(cluster.elements(0), ["new", "old"]);
        }
        cluster.pass(3 * TTL_MS);
        cluster.heal();
        assert!(cluster.elements(0).is_empty());
        cluster.hset(0, "next");
        assert_eq!(cluster.elements(0), ["next"]);
    }
}

#[test]
fn field_written_after_an_unseen_ttl_has_passed_is_kept() {
    let mut cluster = hash_written_without_owners(true);
    cluster.pass(TTL_MS);
    cluster.hset(4, "late");
    cluster.heal();
    assert_eq!(cluster.elements(0), ["late"]);
}

/// Returns a partitioned cluster in which both sides know the TTL of a hash.
fn divided_hash() -> Cluster {
    let mut cluster = Cluster::sloppy(COLLECTIONS);
    cluster.hset(0, "old");
    assert_eq!(cluster.expire(0, Some(TTL_MS)), Ok(true));
    cluster.partition(&[2, 4]);
    cluster
}

#[test]
fn write_after_an_expiry_that_the_other_side_replaced_deletes_nothing() {
    for (extender, other, ttl_ms) in [(0, 4, None), (0, 4, Some(1_000_000)), (4, 0, None)] {
        let mut cluster = divided_hash();
        cluster.hset(extender, "a");
        assert_eq!(cluster.expire(extender, ttl_ms), Ok(true));
        cluster.hset(extender, "b");
        // Long enough for the other side to purge.
        cluster.pass(3 * TTL_MS);
        cluster.hset(other, "c");
        assert_eq!(cluster.elements(other), ["c"]);
        cluster.hset(extender, "d");
        cluster.heal();
        cluster.pass(3 * TTL_MS);
        for owner in 0..3 {
            cluster.partition(&[owner, 5]);
            assert_eq!(cluster.elements(owner), ["a", "b", "c", "d", "old"]);
        }
        cluster.heal();
        assert_eq!(cluster.expire(0, None), Ok(ttl_ms.is_some()));
    }
}

#[test]
fn new_ttl_makes_an_expiry_final_but_spares_later_writes() {
    for (extender, other) in [(0, 4), (4, 0)] {
        let mut cluster = divided_hash();
        cluster.hset(extender, "early");
        cluster.hset(other, "expired");
        assert_eq!(cluster.expire(extender, Some(9 * TTL_MS)), Ok(true));
        cluster.hset(extender, "a");
        cluster.pass(TTL_MS);
        cluster.hset(other, "b");
        assert_eq!(cluster.expire(other, Some(TTL_MS)), Ok(true));
        assert_eq!(cluster.elements(other), ["b"]);
        cluster.hset(extender, "c");
        cluster.heal();
        assert_eq!(cluster.elements(0), ["b", "c"]);
        cluster.pass(TTL_MS);
        assert!(cluster.elements(0).is_empty());
    }
}

#[test]
fn change_of_a_ttl_that_saw_the_later_write_wins() {
    for (writer, expected) in [(0, &["a", "b", "old"][..]), (4, &[])] {
        let mut cluster = divided_hash();
        // Gives the key to the fallback, without which its side has no read quorum.
        cluster.hset(4, "b");
        cluster.hset(writer, "a");
        assert_eq!(cluster.expire(4, Some(TTL_MS)), Ok(true));
        assert_eq!(cluster.expire(0, None), Ok(true));
        cluster.heal();
        cluster.pass(TTL_MS);
        assert_eq!(cluster.elements(0), expected);
    }
}

#[test]
fn delete_removes_the_earlier_writes_of_both_sides_and_no_later_one() {
    for (deleter, other) in [(0, 4), (4, 0)] {
        let mut cluster = divided_hash();
        cluster.hset(other, "earlier");
        cluster.write(deleter, Write::Delete);
        cluster.hset(other, "later");
        cluster.heal();
        cluster.pass(TTL_MS);
        assert_eq!(cluster.elements(0), ["later"]);
    }
}

#[test]
fn persist_on_either_side_keeps_all_fields() {
    for node in [0, 4] {
        let mut cluster = hash_written_without_owners(true);
        assert_eq!(cluster.expire(node, None), Ok(true));
        cluster.heal();
        cluster.pass(TTL_MS);
        assert_eq!(cluster.elements(0), ["new", "old"]);
        assert_eq!(cluster.expire(node, None), Ok(false));
    }
}

#[test]
fn hash_that_is_deleted_or_emptied_starts_again_without_its_ttl() {
    for is_deleted in [true, false] {
        let mut cluster = hash_written_without_owners(true);
        cluster.heal();
        assert_eq!(cluster.expire(0, Some(TTL_MS)), Ok(true));
        for field in ["old", "new"] {
            match is_deleted {
                true => cluster.write(0, Write::Delete),
                false => cluster.change(0, Collection::Hash, field, false),
            }
        }
        cluster.hset(0, "next");
        cluster.pass(TTL_MS);
        assert_eq!(cluster.elements(0), ["next"]);
    }
}

#[test]
fn hash_that_lost_its_ttl_before_the_upgrade_keeps_its_fields() {
    let mut cluster = hash_written_without_owners(false);
    cluster.heal();
    cluster.upgrade();
    cluster.pass(3 * TTL_MS);
    assert_eq!(cluster.elements(0), ["new"]);
}

#[test]
fn first_collection_in_format_2_needs_no_ring_change() {
    let mut cluster = Cluster::sloppy(&[]);
    cluster.partition(&[3, 4]);
    cluster.hset(4, "a");
    assert_eq!(cluster.elements(3), ["a"]);
}

#[test]
fn lone_owner_serves_a_get_but_no_command_that_writes_what_it_reads() {
    let mut cluster = Cluster::sloppy(&[]);
    cluster.partition(&[2, 4]);
    assert!(cluster.fails_get(4), "one owner does not prove an absence");
    cluster.heal();
    cluster.set(0, "v", None);
    cluster.partition_silently(&[2, 4]);
    assert_eq!(cluster.get(4).as_deref(), Some("v"));
    assert!(cluster.expire(4, Some(TTL_MS)).is_err());
    let keep_ttl = cluster.run(4, |core, space, done| {
        let write = Write::ValueKeepingDeadline { body: "w".into() };
        core.keys()
            .put(space, KEY, write, &PutOptions::default(), done);
    });
    assert!(keep_ttl.is_err());
    cluster.partition(&[3, 4]);
    assert!(cluster.fails_get(4));
}

#[test]
fn properties_that_demand_owners_reject_a_lone_one() {
    for property in [
        ("quorum", "owners"),
        ("quorum", "strict"),
        ("pr", "2"),
        ("notfound_ok", "false"),
    ] {
        let mut cluster = Cluster::sloppy(&[property]);
        cluster.set(0, "v", None);
        cluster.partition(&[2, 4]);
        assert!(cluster.fails_get(4), "{property:?}");
    }
}

#[test]
fn readiness_for_a_keyspace_follows_its_write_quorum_and_not_the_majority() {
    for (property, side, is_writable) in [
        (("w", "1"), &[4][..], true),
        (("w", "2"), &[4], false),
        (("w", "2"), &[3, 4], true),
        (("pw", "1"), &[3, 4], false),
        (("pr", "1"), &[2, 4], true),
        (("pr", "2"), &[2, 4], false),
        (("quorum", "owners"), &[2, 4], false),
        (("quorum", "owners"), &[1, 2, 4], true),
        (("quorum", "strict"), &[2, 4], false),
        (("quorum", "strict"), &[1, 2, 4], true),
    ] {
        let mut cluster = Cluster::sloppy(&[property]);
        cluster.pass(500);
        cluster.partition(side);
        assert_eq!(cluster.readiness(4), (true, is_writable), "{property:?}");
        cluster.restart(4);
        assert_eq!(cluster.readiness(4), (false, is_writable), "{property:?}");
    }
}

#[test]
fn readiness_needs_a_majority_for_counters_and_peers_that_store() {
    let mut cluster = Cluster::sloppy(&[COUNTERS[0], ("w", "1")]);
    cluster.partition(&[4]);
    assert!(cluster.try_add(4, 1).is_err() && !cluster.readiness(4).1);
    let mut cluster = Cluster::sloppy(&[("quorum", "strict")]);
    for (failing, expected) in [(&["n1".into()][..], 0), (&["n1".into(), "n2".into()], 8)] {
        let unwritable = cluster.run(0, |core, space, done| {
            done(core.readiness().unwritable_partitions(space, failing));
        });
        assert_eq!(unwritable, Ok(expected));
    }
}
