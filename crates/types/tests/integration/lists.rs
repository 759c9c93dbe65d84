//! Tests the access by index to large lists that have changed in their middle.

use proptest::prelude::*;
use rkv_resp::Reply;
use rkv_types::{Format, Limits};

use crate::common::metered::Metered;

fn filled(count: usize, limits: Limits) -> (Metered, Vec<String>) {
    let mut keyspace = Metered::new(Format::V2, limits);
    let model = Vec::from_iter((0..count).map(|at| at.to_string()));
    keyspace.run(&format!("RPUSH k {}", model.join(" ")));
    (keyspace, model)
}

#[test]
fn lindex_reads_a_small_part_of_the_list_after_removals() {
    for (removals, max_read) in [(30, 2), (200, 4_000 / 32)] {
        let (mut keyspace, mut model) = filled(4_000, Limits::default());
        for round in 1..=removals {
            let element = model.remove(round * 7_919 % model.len());
            keyspace.run(&format!("LREM k 1 {element}"));
        }
        for (index, element) in model.into_iter().enumerate() {
            let (reply, cost) = keyspace.measure(&format!("LINDEX k {index}"));
            assert_eq!(reply, Reply::bulk(element));
            assert!(cost.read <= max_read, "{index}: {cost:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: rkv_testkit::by_tier(3, 40), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn indexes_match_a_vector(steps in prop::collection::vec((0u8..12, 0usize..9_999), 250)) {
        let limits = Limits { packed_parts: 0, inline_deletes: 1, ..Limits::default() };
        let (mut keyspace, mut model) = filled(300, limits);
        for (step, (kind, number)) in steps.into_iter().enumerate() {
            // The first format drops the runs, like a version that does not know them.
            keyspace.context.format = if number < 50 { Format::V1 } else { Format::V2 };
            let (at, new) = (number % model.len(), format!("new{step}"));
            match kind {
                0 => {
                    keyspace.run(&format!("LPUSH k {new}"));
                    model.insert(0, new);
                }
                1 => {
                    keyspace.run(&format!("RPUSH k {new}"));
                    model.push(new);
                }
                2 | 3 => {
                    let (left, right) = (number % 3, number % 4);
                    keyspace.run(&format!("LTRIM k {left} -{}", right + 1));
                    model = model[left..model.len() - right].to_vec();
                }
                4..8 => drop(keyspace.run(&format!("LREM k 1 {}", model.remove(at)))),
                // Many insertions at one position use up its gap.
                _ => for round in 0..if number % 32 == 0 { 20 } else { 1 } {
                    keyspace.run(&format!("LINSERT k AFTER {} {new}.{round}", model[at]));
                    model.insert(at + 1, format!("{new}.{round}"));
                },
            }
            for (index, element) in model.iter().enumerate().skip(step % 23).step_by(23) {
                prop_assert_eq!(keyspace.run(&format!("LINDEX k {index}")), Reply::bulk(element.clone()));
            }
        }
        prop_assert_eq!(keyspace.sweep(), model.len() + 1);
        prop_assert_eq!(keyspace.run("LRANGE k 0 -1"), Reply::bulks(model));
    }
}
