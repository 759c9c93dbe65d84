//! Tests of multi-element strings: replicated counters compared with a sequential model.

use super::*;

const TEXT: Collection = Collection::Text;

/// A counter's value and expiry time. `None` if the key does not exist.
type Number = Option<(i64, Option<u64>)>;

fn number_of(body: &[u8]) -> i64 {
    i64::from_be_bytes(body.try_into().unwrap())
}

fn bytes_of(number: i64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

impl Simulation {
    fn number(&mut self) -> Number {
        let (read, now_ms) = (self.read(), self.now_ms);
        let head = read.head?;
        let version = *head.version();
        if version.is_live(now_ms) {
            return Some((number_of(head.body()), version.ends_ms()));
        }
        version.collection_at(now_ms)?;
        let parts = read.parts.values();
        let sums = parts.filter(|part| version.holds(part.version(), now_ms));
        let sums: Vec<i64> = sums.map(|part| number_of(part.body())).collect();
        let beneath = version.has_value_beneath();
        let beneath = beneath.then(|| number_of(head.body()));
        let is_there = beneath.is_some() || !sums.is_empty();
        let sum = beneath.unwrap_or(0) + sums.iter().sum::<i64>();
        is_there.then(|| (sum, version.ends_ms()))
    }

    /// Performs INCRBY. A node writes only its own element, which holds the sum of its increments.
    fn count(&mut self, by: usize, more: i64) {
        loop {
            let (read, now_ms) = (self.read(), self.now_ms);
            let head = read.head.unwrap_or_else(|| Object::tombstone(at(0)));
            let version = *head.version();
            let own = read.parts.get(&(by as u8));
            let own = own.filter(|part| version.holds(part.version(), now_ms));
            let sum = own.map_or(0, |part| number_of(part.body())) + more;
            let birth = match version.collection_at(now_ms) {
                Some(birth) => birth,
                None => {
                    let (seen, is_live) = (version.all_seen(), version.is_live(now_ms));
                    let make = |stamp| match is_live {
                        true => head.begun_above(stamp),
                        false => Object::birth(TEXT, stamp, seen),
                    };
                    let begun = self.put(by, seen.map_or(0, |seen| seen.time), None, make);
                    let time = begun.expect("only parts are rejected").time;
                    CollectionVersion { time, of: TEXT }
                }
            };
            let make = |stamp| Object::part(birth, stamp, Some(bytes_of(sum)));
            if self.put(by, birth.time, Some(by as u8), make).is_some() {
                return;
            }
        }
    }

    /// Performs EXPIRE or PERSIST on an existing counter.
    fn end_number(&mut self, by: usize, at_ms: Option<u64>) {
        let Some(head) = self.read().head else { return };
        let of = head.version().ending().unwrap();
        let seen = head.version().newest();
        let ends = |stamp| merged(&head, &Object::deadline(Expiry { at_ms, stamp, of }));
        self.put(by, seen, None, ends);
    }
}

#[test]
fn counter_matches_sequential_model() {
    for seed in 0..rkv_testkit::by_tier(100, 6_000) {
        let mut sim = Simulation::new(seed);
        let mut model: Number = None;
        for step in 0..40 {
            let (by, value) = (sim.rng.below(3) as usize, sim.rng.below(200));
            let soon = Some(sim.now_ms + value / 8);
            let number = value as i64 - 50;
            match sim.rng.below(12) {
                0..7 => {
                    sim.count(by, number);
                    let (sum, ends_ms) = model.unwrap_or_default();
                    model = Some((sum + number, ends_ms));
                }
                7 => {
                    sim.put(by, 0, None, |stamp| Object::value(stamp, bytes_of(number)));
                    model = Some((number, None));
                }
                8 => {
                    let until = sim.now_ms + value / 8;
                    let make = |stamp| Object::value_until(stamp, bytes_of(number), until);
                    sim.put(by, 0, None, make);
                    model = Some((number, soon));
                }
                9 => {
                    sim.put(by, 0, None, Object::tombstone);
                    model = None;
                }
                10 if model.is_some() => {
                    let at_ms = soon.filter(|_| value % 4 > 0);
                    sim.end_number(by, at_ms);
                    model = model.map(|(sum, _)| (sum, at_ms));
                }
                10 => sim.clocks[by] += value,
                _ => sim.now_ms += value / 8,
            }
            sim.arrive();
            let has_ended = |ends_ms: Option<u64>| ends_ms.is_some_and(|at| at <= sim.now_ms);
            model = model.filter(|(_, ends_ms)| !has_ended(*ends_ms));
            assert_eq!(sim.number(), model, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn set_replaces_all_counter_elements() {
    let value = Object::value_until(at(3), bytes_of(7), 50);
    let counted = merged(&value, &value.begun_above(at(5)));
    let version = counted.version();
    assert!(version.is_text() && version.has_value_beneath() && !version.is_live(0));
    assert_eq!(
        (version.ends_ms(), counted.body()),
        (Some(50), value.body())
    );
    let birth = |time| CollectionVersion { time, of: TEXT };
    let part = |born, stamp| Object::part(birth(born), at(stamp), Some(bytes_of(1)));
    assert!(version.holds(part(5, 6).version(), 49) && !version.holds(part(5, 6).version(), 50));
    assert!(!version.rejects(birth(5), 49) && version.rejects(birth(5), 50));
    assert_eq!(
        version.refuses(Object::tombstone(at(4)).version()),
        Some(Timestamp::last_of(5))
    );
    let set = merged(&counted, &Object::value(at(8), bytes_of(2)));
    assert!(set.version().is_live(60) && !set.version().holds(part(5, 9).version(), 0));
    // An expired value does not become the base value of a later counter.
    let later = Object::birth(TEXT, at(9), version.all_seen());
    let later = merged(&counted, &later);
    assert_eq!(
        (
            later.version().ends_ms(),
            later.version().has_value_beneath()
        ),
        (None, false)
    );
}
