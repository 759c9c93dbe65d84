//! Tests that counters do not grow with outages and restarts, and lose nothing when they shrink.

use rkv_kv::collections::KeyRead;

use super::*;

const HOUR_MS: u64 = 3_600_000;
/// The elements of [`grown`], which are more than a consolidation tolerates.
const GROWN: i64 = NODES as i64 + 6;
/// Longer than a consolidation takes.
const CONSOLIDATION_MS: u64 = 25_000;

/// Returns a cluster whose counter has one increment from each of several boots of node 4. The last
/// increment has started a consolidation, which needs all members to be upgraded.
fn grown(base: Option<(&'static str, Option<u64>)>) -> Cluster {
    let mut cluster = Cluster::start(COUNTERS);
    if let Some((value, ttl_ms)) = base {
        cluster.set(0, value, ttl_ms);
    }
    for _ in 0..GROWN {
        cluster.restart(4);
        cluster.add(4, 1);
    }
    cluster
}

impl Cluster {
    fn read(&mut self) -> KeyRead {
        let read = self.run(5, |core, space, done| {
            (core.collection_reader()).read(space, KEY, ElementSelection::All, done);
        });
        read.unwrap()
    }

    /// Advances the clock until a cutoff is stored.
    fn await_cutoff(&mut self) {
        self.gossip_current_versions();
        let has_cutoff = |cluster: &mut Cluster| {
            cluster.pass(250);
            cluster.elements(5).iter().any(|name| name.len() == 8)
        };
        assert!((0..40).any(|_| has_cutoff(self)));
    }
}

#[test]
fn outage_of_one_owner_leaves_no_state_that_could_overflow() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.disconnect(&[0]);
    // Node 3 is the fallback, so its own acknowledgement comes first.
    for key in (0..40).map(|it: u8| [it % 20]) {
        let added = cluster.run(3, |core, space, done| {
            core.counters().add(space, &key, 1, done)
        });
        added.unwrap();
    }
    assert_eq!(cluster.node(3).counters().remembered(), 0);
}

#[test]
fn grown_counter_shrinks_under_increments_and_keeps_its_value_and_ttl() {
    let mut cluster = grown(Some(("100", Some(HOUR_MS))));
    let (expiry_ms, mut total) = (cluster.read().ends_ms(), 100 + GROWN);
    cluster.gossip_current_versions();
    for step in 0..CONSOLIDATION_MS / 500 {
        total += 1;
        assert_eq!(cluster.add(3 + step as usize % 2, 1), total);
        cluster.pass(500);
    }
    let read = cluster.read();
    assert!(read.parts.len() <= 4, "{read:?}");
    assert_eq!(
        (read.ends_ms(), cluster.get(0)),
        (expiry_ms, Some(total.to_string()))
    );
    cluster.write(0, Write::Delete);
    assert_eq!((cluster.get(1), cluster.add(4, 1)), (None, 1));
}

#[test]
fn counter_is_not_consolidated_while_a_member_may_ignore_the_cutoff() {
    let mut cluster = grown(None);
    cluster.gossip_current_versions();
    cluster.gossip_version(5, 15);
    cluster.pass(5_000);
    assert_eq!(cluster.elements(0).len(), GROWN as usize);
}

#[test]
fn consolidation_waits_for_an_old_increment_in_hints() {
    let mut cluster = Cluster::sloppy(COUNTERS);
    cluster.partition(&[3, 5]);
    cluster.add(5, 1_000);
    for _ in 0..GROWN {
        cluster.restart(4);
        cluster.add(4, 1);
    }
    cluster.gossip_current_versions();
    cluster.pass(CONSOLIDATION_MS);
    cluster.heal();
    cluster.pass(CONSOLIDATION_MS);
    assert_eq!(cluster.elements(0).len(), 2);
    assert_eq!(cluster.get(0), Some((1_000 + GROWN).to_string()));
}

#[test]
fn increment_that_was_paused_before_the_cutoff_is_not_acknowledged() {
    let mut cluster = Cluster::start(COUNTERS);
    cluster.add(3, 1);
    for _ in 0..GROWN {
        cluster.restart(4);
        cluster.add(4, 1);
    }
    let pending = cluster.submit(3, |core, space, done| {
        core.counters().add(space, KEY, 1, done)
    });
    // The put has been sent after the read's two requests and two replies.
    (0..4).for_each(|_| assert!(cluster.deliver_one()));
    cluster.overtake(|cluster| cluster.advance(CONSOLIDATION_MS));
    assert!(cluster.finish(&pending).unwrap_err().was_maybe_applied());
}

#[test]
fn writes_after_the_cutoff_prevail() {
    type Meanwhile = fn(&mut Cluster);
    let persist: Meanwhile = |cluster| {
        let persisted = cluster.run(0, |core, space, done| {
            (core.expiry()).change(space, KEY, ending_of(None), &PutOptions::default(), done);
        });
        persisted.unwrap();
    };
    let cases: [(Meanwhile, Option<i64>); 3] = [
        (persist, Some(GROWN)),
        (|cluster| cluster.write(0, Write::Delete), None),
        (|cluster| cluster.set(0, "7", None), Some(7)),
    ];
    for (meanwhile, expected) in cases {
        let mut cluster = grown(Some(("0", Some(HOUR_MS))));
        cluster.await_cutoff();
        meanwhile(&mut cluster);
        cluster.pass(CONSOLIDATION_MS);
        let read = cluster.read();
        assert!(
            read.parts.len() <= 2 && read.ends_ms().is_none(),
            "{read:?}"
        );
        assert_eq!(cluster.get(1), expected.map(|it| it.to_string()));
    }
}
