//! Reports of vnodes that are damaged on several nodes at once.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use rkv_groups::groups::LossReport;
use rkv_storage::{Space, StoreKey};

use crate::corruption::cluster;
use crate::world::{MS, World};

/// Damages slots of the quorum keyspaces, and returns the ranges that are reported as a result.
fn damage(world: &mut World, name: &str, slots: RangeInclusive<u16>) -> BTreeSet<(u16, u16)> {
    let (start, end) = StoreKey::range(Space::Data, 1, slots);
    world.losses(name).set_rebuilding(true);
    world.corrupt_keys(name, start..end);
    world.scrub();
    world.run(100 * MS);
    let reports = std::mem::take(&mut *world.loss_reports.lock().unwrap());
    let bounds = |report| match report {
        LossReport::SharedDamage { slots, .. } => (slots.first as u16, slots.last as u16),
        other => panic!("{other:?}"),
    };
    reports.into_iter().map(bounds).collect()
}

#[test]
fn only_concurrent_damage_of_the_same_slots_is_reported() {
    let (mut world, _) = cluster(1);
    assert!(damage(&mut world, "a", 100..=199).is_empty());
    assert!(damage(&mut world, "b", 200..=299).is_empty());
    world.losses("a").set_rebuilding(false);
    assert_eq!(damage(&mut world, "c", 150..=250), [(200, 250)].into());
}

#[test]
fn node_that_restarts_during_a_rebuild_shares_any_damage() {
    let (mut world, _) = cluster(1);
    world.crash("a");
    world.losses("a").set_rebuilding(true);
    world.start("a");
    world.run(5_000 * MS);
    assert_eq!(damage(&mut world, "b", 7..=9), [(7, 9)].into());
    world.losses("a").set_rebuilding(false);
    assert!(damage(&mut world, "b", 20..=29).is_empty());
}
