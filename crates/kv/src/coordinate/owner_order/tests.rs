use super::ReadKind::{Range, Record};
use super::*;
use crate::test_node::ring_of_three;

/// Returns the order of `a`, given the zones of `a`, `b` and `c` and the times of `b` and `c`.
fn order(zones: &str, [b_us, c_us]: [u64; 2]) -> SharedOrder {
    let mut ring = ring_of_three();
    for (member, zone) in ring.members.values_mut().zip(zones.chars()) {
        member.zone = Some(zone.to_string());
    }
    let order = SharedOrder::new("a".into());
    order.set_round_trips(vec![("b".into(), b_us), ("c".into(), c_us)], &ring);
    order
}

/// Returns the order in two consecutive turns.
fn turns(order: &SharedOrder, now_ms: u64) -> [String; 2] {
    let names = ["b", "c", "a"].map(NodeName::from);
    [0, 1].map(|turn| {
        let mut owners = names.each_ref();
        order.load().sort(&mut owners, turn, now_ms);
        owners.map(NodeName::as_str).concat()
    })
}

#[test]
fn peers_take_turns_only_if_their_times_are_similar() {
    assert_eq!(turns(&order("", [1_100, 200]), 0), ["abc", "acb"]);
    assert_eq!(turns(&order("", [44_000, 40_000]), 0), ["abc", "acb"]);
    assert_eq!(turns(&order("", [20_000, 200]), 0), ["acb", "acb"]);
}

#[test]
fn zone_decides_only_among_similar_times() {
    assert_eq!(turns(&order("xyx", [200, 700]), 0), ["acb", "acb"]);
    assert_eq!(turns(&order("xyx", [200, 20_000]), 0), ["abc", "abc"]);
}

#[test]
fn most_recent_straggler_is_last_for_a_while() {
    let order = order("", [200, 20_000]);
    order.record_hedge(Record, &["b".into()], 0, 30);
    order.record_hedge(Range, &["a".into()], 0, 40);
    assert_eq!(turns(&order, 40), ["cba", "cba"]);
    assert_eq!(turns(&order, 40 + MEMORY_MS), ["abc", "abc"]);
}

#[test]
fn hedge_delay_follows_distance_and_useless_hedges() {
    let order = order("", [200, 20_000]);
    let delays =
        |kind, now_ms| ["b", "c"].map(|it| order.load().hedge_ms(kind, &it.into(), now_ms));
    order.record_hedge(Range, &[], 0, 100);
    assert_eq!(delays(Range, 100), [200, 200]);
    assert_eq!(delays(Record, 100), [HEDGE_MS, 80]);
    assert_eq!(delays(Range, 100 + MEMORY_MS), [HEDGE_MS, 80]);
    order.record_hedge(Record, &[], 0, 30_000);
    assert_eq!(delays(Record, 30_000), [MAX_HEDGE_MS; 2]);
}

#[test]
fn majority_needs_only_the_nearer_of_two_peers() {
    let order = order("", [300_000, 200]);
    assert_eq!(order.load().majority_round_trip_us(), 200);
}
