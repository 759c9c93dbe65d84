//! Tests of collection merging: the merge laws, the five rules in `ALGORITHM.md`, and a comparison
//! of three replicas with a sequential model.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use rkv_testkit::Rng;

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

proptest! {
    /// One side changes a TTL. The other sees it pass, creates the key again, and may set a new one.
    #[test]
    fn recreation_spares_elements_written_after_an_unseen_change_of_the_ttl(
        changed_ms in 3..40u64,
        extended_ms in proptest::option::of(100..200u64),
        recreated_ms in 10..30u64,
        sets_ttl in any::<bool>(),
    ) {
        let expire = |head: &Object, now_ms, at_ms| {
            let (of, value) = (head.version().lasting_ending().unwrap(), head.clone());
            let write = crate::put::WriteOp::Deadline { at_ms, of, value };
            merged(head, &write.stamped(at(clock::at(now_ms))))
        };
        let shows = |head: &Object, time| head.version().holds(field(time, time).version(), 50);
        let (old, new) = (clock::at(1), clock::at(recreated_ms));
        let shared = expire(&hash(old), 2, Some(10));
        let one = expire(&shared, changed_ms, extended_ms);
        let raised = one.version().ttl_changed_at().unwrap().time;
        let one = merged(&one, &hash(raised));
        prop_assert_eq!(one.version().ends_ms(), extended_ms);
        let mut other = merged(&shared, &hash(new));
        if sets_ttl {
            other = expire(&other, recreated_ms + 1, Some(90));
        }
        prop_assert!(!shows(&other, old));
        obeys(&shared, &one, &other)?;
        let healed = merged(&one, &other);
        prop_assert!(shows(&healed, raised) && shows(&healed, new));
        prop_assert_eq!(shows(&healed, old), !sets_ttl);
    }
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
fn rule_2_new_version_deletes_all_versions_seen() {
    let under = |head: &Object, of| head.version().under(of, 100);
    let lives = hash(5);
    assert_eq!(
        under(&lives, Collection::Hash),
        WriteVersion::Birth(birth(5))
    );
    assert_eq!(under(&lives, Collection::Set), WriteVersion::Other);
    assert_eq!(
        under(&Object::value(at(6), Bytes::new()), Collection::Hash),
        WriteVersion::Other
    );
    // It expired at 50, together with all versions up to time 9.
    let ended = merged(&lives, &ending(5, 9, Some(50)));
    let WriteVersion::New(floor) = under(&ended, Collection::Hash) else {
        panic!("the collection should have expired");
    };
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
fn rule_4_replica_rejects_elements_of_deleted_versions() {
    let rejects = |head: &Object, born: u64, now_ms| head.version().rejects(birth(born), now_ms);
    assert!(!rejects(&hash(5), 5, 0) && !rejects(&hash(5), 4, 0) && !rejects(&hash(5), 6, 0));
    let deleted = merged(&hash(5), &Object::tombstone(at(7)));
    assert!(rejects(&deleted, 5, 0) && !rejects(&deleted, 8, 0));
    let ended = merged(&hash(5), &ending(5, 9, Some(50)));
    assert!(!rejects(&ended, 5, 49) && rejects(&ended, 5, 50));
    let set = Object::birth(Collection::Set, at(7), None);
    assert!(rejects(&merged(&hash(5), &set), 5, 0));
    assert!(
        !rejects(&set, 8, 0),
        "its metadata record is still in flight"
    );
}

#[test]
fn rule_5_versions_and_watermarks_compare_by_time_only() {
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

// ---- Comparison with a sequential model ----

/// The state of a key in the sequential model.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Model {
    of: Option<Collection>,
    parts: BTreeMap<u8, u8>,
    ends_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
struct Replica {
    head: Option<Object>,
    parts: BTreeMap<u8, Object>,
}

impl Replica {
    fn slot(&mut self, part: Option<u8>) -> Option<&mut Object> {
        match part {
            None => self.head.as_mut(),
            Some(part) => self.parts.get_mut(&part),
        }
    }

    fn take(&mut self, part: Option<u8>, object: &Object) {
        match (self.slot(part), part) {
            (Some(held), _) => held.merge(object),
            (None, None) => self.head = Some(object.clone()),
            (None, Some(part)) => drop(self.parts.insert(part, object.clone())),
        }
    }
}

/// Three replicas of one key, of which any two form a quorum. Writes to the third can be lost,
/// delayed, duplicated or reordered.
struct Simulation {
    replicas: [Replica; 3],
    late: Vec<(usize, Option<u8>, Object)>,
    rng: Rng,
    now_ms: u64,
    /// Hybrid time of each coordinator. The clocks are far apart and synchronise only through data.
    clocks: [u64; 3],
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        Simulation {
            replicas: Default::default(),
            late: Vec::new(),
            rng: Rng(seed),
            now_ms: 1_000,
            clocks: [100, 200, 5_000],
        }
    }

    fn two(&mut self) -> [usize; 2] {
        let spared = self.rng.below(3) as usize;
        [(spared + 1) % 3, (spared + 2) % 3]
    }

    fn read(&mut self) -> Replica {
        let [one, other] = self.two();
        let mut read = self.replicas[one].clone();
        let other = self.replicas[other].clone();
        other.head.iter().for_each(|head| read.take(None, head));
        let parts = other.parts.iter();
        parts.for_each(|(part, object)| read.take(Some(*part), object));
        read
    }

    /// Performs a put, restamping it while a replica stores something newer. Returns `None` if a
    /// replica rejects the element's collection version.
    fn put(
        &mut self,
        by: usize,
        seen: u64,
        part: Option<u8>,
        make: impl Fn(Timestamp) -> Object,
    ) -> Option<Timestamp> {
        let two = self.two();
        self.clocks[by] = self.clocks[by].max(seen) + 1;
        'again: loop {
            let stamp = Timestamp {
                time: self.clocks[by],
                boot: by as u64 + 1,
                seq: 0,
            };
            let object = make(stamp);
            for at in two {
                let head = self.replicas[at].head.as_ref().map(|head| *head.version());
                if object.version().is_part()
                    && let (Some(head), Some(birth)) = (head, object.version().linked_collection())
                    && head.rejects(birth, self.now_ms)
                {
                    return None;
                }
                let held = self.replicas[at].slot(part).map(|held| *held.version());
                if let Some(newer) = held.and_then(|held| held.refuses(object.version())) {
                    self.clocks[by] = newer.time + 1;
                    continue 'again;
                }
            }
            two.iter()
                .for_each(|at| self.replicas[*at].take(part, &object));
            for at in 0..3 {
                if self.rng.below(3) > 0 {
                    self.late.push((at, part, object.clone()));
                }
            }
            return Some(stamp);
        }
    }

    fn model(&mut self) -> Model {
        let (read, now_ms) = (self.read(), self.now_ms);
        let Some(head) = read.head else {
            return Model::default();
        };
        let lives = |part: &Object| head.version().holds(part.version(), now_ms);
        let parts = read.parts.into_iter().filter(|(_, part)| lives(part));
        let parts: BTreeMap<u8, u8> = parts.map(|(name, part)| (name, part.body()[0])).collect();
        if parts.is_empty() {
            return Model::default();
        }
        Model {
            of: head.version().collection_at(now_ms).map(|birth| birth.of),
            parts,
            ends_ms: head.version().ends_ms(),
        }
    }

    /// Performs HSET or SADD. Does nothing if the key has another type.
    fn add(&mut self, by: usize, of: Collection, part: u8, value: u8) {
        loop {
            let (is_empty, head) = (self.model().of.is_none(), self.read().head);
            let head = head.map(|head| *head.version()).unwrap_or_default();
            let under = match head.under(of, self.now_ms) {
                WriteVersion::Other if is_empty => WriteVersion::New(head.all_seen()),
                under => under,
            };
            let birth = match under {
                WriteVersion::Birth(birth) => birth,
                WriteVersion::Other => return,
                WriteVersion::New(floor) => {
                    let seen = floor.map_or(0, |floor| floor.time);
                    let begun = self.put(by, seen, None, |stamp| Object::birth(of, stamp, floor));
                    let time = begun.expect("only parts are rejected").time;
                    CollectionVersion { time, of }
                }
            };
            let body = Bytes::copy_from_slice(&[value]);
            let make = |stamp| Object::part(birth, stamp, Some(body.clone()));
            if self.put(by, birth.time, Some(part), make).is_some() {
                return;
            }
        }
    }

    /// Performs HDEL or SREM. The tombstone uses a fresh version time, because a replica that
    /// missed a PERSIST may consider the collection's version expired.
    fn remove(&mut self, by: usize, part: u8) {
        loop {
            let Some(head) = self.read().head else { return };
            let (Some(birth), Some(seen)) = (
                head.version().collection_at(self.now_ms),
                head.version().all_seen(),
            ) else {
                return;
            };
            let time = self.clocks[by].max(seen.time) + 1;
            let birth = CollectionVersion { time, ..birth };
            let make = |stamp| Object::part(birth, stamp, None);
            if self.put(by, time, Some(part), make).is_some() {
                return;
            }
        }
    }

    fn step(&mut self, model: &mut Model) {
        let (by, part, value) = (
            self.rng.below(3) as usize,
            self.rng.below(4) as u8,
            self.rng.below(200) as u8,
        );
        if model.ends_ms.is_some_and(|ends_ms| ends_ms <= self.now_ms) {
            *model = Model::default();
        }
        match self.rng.below(12) {
            action @ 0..6 => {
                let of = if action < 4 {
                    Collection::Hash
                } else {
                    Collection::Set
                };
                self.add(by, of, part, value);
                if model.of.is_none_or(|is| is == of) {
                    model.of = Some(of);
                    model.parts.insert(part, value);
                }
            }
            6..8 => {
                self.remove(by, part);
                model.parts.remove(&part);
                if model.parts.is_empty() && model.ends_ms.is_some() {
                    self.end(by, None);
                }
                if model.parts.is_empty() {
                    *model = Model::default();
                }
            }
            8 => {
                self.put(by, 0, None, Object::tombstone);
                *model = Model::default();
            }
            9 if model.of.is_some() => {
                let at_ms = (value % 4 > 0).then_some(self.now_ms + u64::from(value) / 8);
                self.end(by, at_ms);
                model.ends_ms = at_ms;
            }
            10 => self.now_ms += u64::from(value) / 8,
            _ => self.clocks[by] += u64::from(value),
        }
        self.arrive();
    }

    /// Delivers some of the delayed writes.
    fn arrive(&mut self) {
        while self.rng.below(2) > 0 && !self.late.is_empty() {
            let at = self.rng.below(self.late.len() as u64) as usize;
            let (copy, part, object) = self.late[at].clone();
            if self.rng.below(4) > 0 {
                self.late.swap_remove(at);
            }
            self.replicas[copy].take(part, &object);
        }
    }

    /// Performs EXPIRE or PERSIST on an existing collection.
    fn end(&mut self, by: usize, at_ms: Option<u64>) {
        let Some(head) = self.read().head else { return };
        let Some(of) = head.version().collection_at(self.now_ms) else {
            return;
        };
        let seen = head.version().newest();
        let ends = |stamp| {
            let of = of.as_stamp();
            merged(&head, &Object::deadline(Expiry { at_ms, stamp, of }))
        };
        self.put(by, seen, None, ends);
    }
}

#[test]
fn quorum_reads_match_sequential_model() {
    for seed in 0..rkv_testkit::by_tier(100, 3_000) {
        let mut sim = Simulation::new(seed);
        let mut model = Model::default();
        for step in 0..40 {
            sim.step(&mut model);
            let mut expected = model.clone();
            if expected
                .ends_ms
                .is_some_and(|ends_ms| ends_ms <= sim.now_ms)
            {
                expected = Model::default();
            }
            assert_eq!(sim.model(), expected, "seed {seed}, step {step}");
        }
    }
}

#[path = "counter_tests.rs"]
mod counter;
