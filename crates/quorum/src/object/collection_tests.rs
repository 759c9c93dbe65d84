//! Tests of collection merging: the merge laws, and the rules in `ALGORITHM.md`. The model in
//! `rkv-kv` checks whole histories.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn at(time: u64) -> Timestamp {
    Timestamp {
        time,
        boot: 1,
        seq: 0,
    }
}

fn merged(a: &Object, b: &Object) -> Object {
    let mut merged = a.clone();
    merged.merge(b);
    merged
}

fn hash(time: u64) -> Object {
    Object::birth(Collection::Hash, at(time), None)
}

fn birth(time: u64) -> CollectionVersion {
    let of = Collection::Hash;
    CollectionVersion { time, of }
}

fn field(birth_at: u64, stamp: u64) -> Object {
    Object::part(birth(birth_at), at(stamp), Some(Bytes::from("v")))
}

fn ending(of: u64, stamp: u64, at_ms: Option<u64>) -> Object {
    Object::deadline(Expiry {
        at_ms,
        stamp: at(stamp),
        of: birth(of).as_stamp(),
    })
}

fn holds(head: &Object, part: &Object) -> bool {
    head.version().holds(part.version(), 0)
}

/// Generates metadata records from few times, so that versions, watermarks, values and expiries
/// collide.
fn head() -> impl Strategy<Value = Object> {
    let birth = (1..9u64, 0..4u8);
    let value = (0..9u64, any::<bool>());
    let deadline = (0..9u64, 1..12u64);
    (birth, value, deadline, any::<bool>()).prop_map(
        |((born, of), (value, deleted), (of_birth, end), shrunk)| {
            let of = Collection::of(of).unwrap();
            let mut object = Object::birth(of, at(born), None);
            match (value, deleted) {
                (0, _) => {}
                (_, true) => object.merge(&Object::tombstone(at(value))),
                (3 | 6, _) => {
                    let ends = Object::value_until(at(value), Bytes::from(format!("{value}")), 40);
                    object.merge(&ends);
                }
                (_, false) => {
                    object.merge(&Object::value(at(value), Bytes::from(format!("{value}"))))
                }
            }
            if of_birth > 0 {
                // The content is a function of the timestamp.
                let at_ms = (end % 3 > 0).then_some(end * 10);
                object.merge(&ending(of_birth.min(end), end, at_ms));
            }
            if shrunk {
                object.shrink(60);
            }
            object
        },
    )
}

/// Generates elements from few timestamps. The content is a function of the timestamp.
fn part() -> impl Strategy<Value = Object> {
    (1..9u64, any::<bool>()).prop_map(|(stamp, buried)| {
        let body = (stamp % 3 > 0).then(|| Bytes::from(format!("{stamp}")));
        let mut part = Object::part(birth(stamp / 2), at(stamp), body);
        if buried {
            part.bury(5);
        }
        part
    })
}

fn obeys(a: &Object, b: &Object, c: &Object) -> Result<(), TestCaseError> {
    prop_assert_eq!(merged(a, b), merged(b, a));
    prop_assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
    prop_assert_eq!(merged(a, a), a.clone());
    prop_assert_eq!(a.covers(b), merged(a, b).digest() == a.digest());
    prop_assert_eq!(a.digest() == b.digest(), a.covers(b) && b.covers(a));
    let bytes = Bytes::from(a.encode());
    prop_assert_eq!(bytes.len(), a.encoded_len());
    prop_assert_eq!(Object::decode(bytes.clone()), Ok(a.clone()));
    for len in 0..bytes.len() - a.body().len() {
        prop_assert!(Object::decode(bytes.slice(..len)).is_err());
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn metadata_merge_is_commutative_associative_and_idempotent(a in head(), b in head(), c in head()) {
        obeys(&a, &b, &c)?;
    }

    #[test]
    fn element_merge_is_commutative_associative_and_idempotent(a in part(), b in part(), c in part()) {
        obeys(&a, &b, &c)?;
    }
}

#[test]
fn new_ttl_deletes_the_versions_up_to_an_expiry_that_has_passed() {
    let expire = |head: &Object, now_ms, at_ms| {
        let of = head.version().collection().unwrap().as_lasting_stamp();
        let value = head.clone();
        let write = crate::put::WriteOp::Deadline { at_ms, of, value };
        merged(head, &write.stamped(at(clock::at(now_ms))))
    };
    let [first, second, third] = [1, 5, 10].map(clock::at);
    let shown = |head: &Object| [first, second, third].map(|it| holds(head, &field(it, it)));
    let expiring = merged(&expire(&hash(first), 2, Some(10)), &hash(second));
    assert_eq!(expiring.version().last_expiring_version(), Some(third - 1));
    assert_eq!(shown(&expiring), [true; 3]);
    let recreated = merged(&expiring, &hash(third));
    assert_eq!(shown(&recreated), [false, false, true], "on any clock");
    assert_eq!(recreated.version().ends_ms(), None);
    assert_eq!(
        shown(&expire(&recreated, 11, Some(90))),
        [false, false, true]
    );
    let persisted = expire(&expiring, 6, None);
    assert_eq!(shown(&merged(&recreated, &persisted)), [true; 3]);
}

#[test]
fn records_show_the_same_elements_unless_a_version_crosses_a_watermark_or_an_expiry() {
    let are_alike =
        |one: &Object, other: &Object| one.version().shows_same_elements(other.version());
    assert!(are_alike(&hash(5), &hash(9)));
    assert!(!are_alike(
        &hash(5),
        &Object::birth(Collection::Set, at(9), None)
    ));
    let deleted = merged(&hash(5), &Object::tombstone(at(7)));
    assert!(!are_alike(&deleted, &merged(&deleted, &hash(9))));
    assert!(!are_alike(&hash(9), &merged(&deleted, &hash(9))));
    let expiring = merged(&hash(5), &ending(5, 9, Some(50)));
    assert!(are_alike(&expiring, &merged(&expiring, &hash(9))));
    assert!(!are_alike(&expiring, &merged(&expiring, &hash(10))));
}

#[test]
fn rule_1_element_visibility_depends_on_its_own_version() {
    let (one, other) = (hash(5), hash(6));
    let both = merged(&one, &other);
    assert!(
        holds(&both, &field(5, 7)) && holds(&both, &field(6, 7)),
        "created concurrently"
    );
    let anew = merged(&merged(&both, &Object::tombstone(at(8))), &hash(9));
    assert!(!holds(&anew, &field(5, 7)) && holds(&anew, &field(9, 10)));
    assert!(
        !holds(&anew, &field(6, 11)),
        "a later timestamp does not revive it"
    );
    let set = Object::birth(Collection::Set, at(7), None);
    assert!(
        !holds(&merged(&both, &set), &field(6, 8)),
        "of another type"
    );
    let gone = Object::part(birth(9), at(12), None);
    assert!(!holds(&anew, &gone));
}

#[test]
fn rule_2_only_a_value_implies_a_record() {
    assert_eq!(
        field(5, 9).version().implied_record(),
        Some(*hash(5).version())
    );
    assert_eq!(
        Object::part(birth(5), at(9), None)
            .version()
            .implied_record(),
        None
    );
    assert_eq!(hash(5).version().implied_record(), None);
}

#[test]
fn first_record_deletes_all_versions_seen() {
    let lives = hash(5);
    // It expired at 50, together with all versions up to time 9.
    let ended = merged(&lives, &ending(5, 9, Some(50)));
    let floor = ended.version().all_seen();
    let anew = merged(&ended, &Object::birth(Collection::Hash, at(10), floor));
    assert_eq!(anew.version().collection_at(100), Some(birth(10)));
    assert!(!holds(&anew, &field(5, 6)) && holds(&anew, &field(10, 11)));
    // A hash replaces an emptied set, and the set's members never reappear.
    let set = Object::birth(Collection::Set, at(5), None);
    let next = Object::birth(Collection::Hash, at(7), set.version().all_seen());
    let again = Object::birth(Collection::Set, at(9), next.version().all_seen());
    let member = CollectionVersion {
        time: 5,
        of: Collection::Set,
    };
    let member = Object::part(member, at(6), Some(Bytes::new()));
    assert!(holds(&set, &member) && !holds(&merged(&merged(&set, &next), &again), &member));
}

#[test]
fn rule_3_delete_and_expiry_are_ordered_after_the_version() {
    let lives = hash(9);
    for kills in [Object::tombstone(at(4)), Object::value(at(4), Bytes::new())] {
        assert_eq!(
            lives.version().refuses(kills.version()),
            Some(Timestamp::last_of(9))
        );
    }
    assert_eq!(
        lives.version().refuses(Object::tombstone(at(10)).version()),
        None
    );
    let ended = merged(&lives, &ending(9, 12, Some(50)));
    assert_eq!(ended.version().ends_ms(), Some(50));
    assert_eq!(
        (ended.version().buries(49), ended.version().buries(50)),
        (0, 12)
    );
    // A concurrently created version expires too; a later one does not.
    let beside = merged(&ended, &hash(11));
    assert_eq!(beside.version().ends_ms(), Some(50));
    let later = merged(&ended, &hash(13));
    assert_eq!(later.version().ends_ms(), None);
    assert!(later.version().holds(field(13, 14).version(), 60));
    assert!(!later.version().holds(field(9, 14).version(), 60));
    // A watermark above the version that an expiry refers to also discards the expiry.
    let deleted = merged(&ended, &Object::tombstone(at(10)));
    assert_eq!(merged(&deleted, &hash(11)).version().ends_ms(), None);
}

#[test]
fn rule_4_versions_and_watermarks_compare_by_time_only() {
    let floor = |boot| {
        Object::tombstone(Timestamp {
            time: 5,
            boot,
            seq: 0,
        })
    };
    for boot in [0, 1, u64::MAX] {
        assert_eq!(merged(&hash(5), &floor(boot)).version().collection(), None);
        assert_eq!(
            floor(boot).version().refuses(hash(5).version()),
            floor(boot).version().stamp()
        );
        assert_eq!(floor(boot).version().refuses(hash(6).version()), None);
    }
}

#[test]
fn purging_values_does_not_change_digests() {
    let ended = merged(&hash(5), &ending(5, 6, Some(50)));
    let mut shrunk = ended.clone();
    assert!(!shrunk.shrink(49) && shrunk.shrink(50) && !shrunk.shrink(50));
    assert_eq!(shrunk.digest(), ended.digest());
    assert!(shrunk.covers(&ended) && ended.covers(&shrunk));
    let persisted = merged(&shrunk, &ending(5, 7, None));
    assert_eq!(persisted, merged(&ended, &ending(5, 7, None)));
    let mut part = field(5, 6);
    assert!(part.bury(50) && !part.bury(60) && part.body().is_empty());
    assert_eq!(part.digest(), field(5, 6).digest());
    assert_eq!(
        merged(&part, &field(5, 6)),
        field(5, 6),
        "a merge restores the body from another replica"
    );
}

#[path = "counter_tests.rs"]
mod counter;
