use super::*;

type Feature = (&'static str, fn(&Options) -> bool);

const FEATURES: [Feature; 34] = [
    ("format 1", |run| run.format == FormatPlan::V1),
    ("upgrade", |run| run.format == FormatPlan::Upgraded),
    ("three nodes", |run| run.nodes == 3),
    ("volatile", |run| run.volatile),
    ("synced", |run| run.landing == Batching::Synced),
    ("sloppy", Options::is_sloppy),
    ("late messages", |run| run.late_one_in == 8),
    ("zones", |run| run.zones > 0),
    ("hedging", |run| run.bounds().sparing_from == 0),
    ("flushes", |run| run.flush_one_in > 0),
    ("keyspaces", |run| run.keyspaces),
    ("strong", |run| run.strong),
    ("shards", |run| run.shards),
    ("functions", |run| run.functions),
    ("collections", |run| run.collections),
    ("counters", |run| run.counters),
    ("siblings", |run| run.siblings),
    ("scans", |run| run.scans),
    ("own n", |run| run.keyspace_n.is_some()),
    ("membership fault", |run| run.upheaval.is_some()),
    ("empty restart", Options::has_seeds),
    ("leaves", |run| run.leaves),
    ("fidgets", |run| run.fidgets),
    ("resizes", |run| run.resizes),
    ("pauses", |run| run.pauses),
    ("long absence", |run| run.long_absence),
    ("lone clock", |run| run.lone_clock),
    ("wrong hours", |run| run.wrong_hours),
    ("disks fail", |run| run.disks_fail),
    ("storm", Options::is_stormy),
    ("outages", |run| run.outages),
    ("format 2", |run| run.format == FormatPlan::V2),
    ("one by one", |run| run.landing == Batching::OneByOne),
    ("expects nodes", |run| run.expects_nodes),
];

/// Each feature with those that it excludes.
#[rustfmt::skip]
const CONFLICTS: [(&str, &[&str]); 10] = [
    // Values of one option.
    ("format 1", &["upgrade", "format 2"]),
    ("upgrade", &["format 2"]),
    ("synced", &["one by one"]),
    // It needs a fourth node, all of the operator's time, and the other nodes up.
    ("membership fault", &["three nodes", "leaves", "fidgets", "storm", "long absence"]),
    // The same. All nodes are killed at once, and one of them joins again.
    ("empty restart", &[
        "three nodes", "leaves", "fidgets", "storm", "long absence", "volatile", "own n", "resizes",
    ]),
    // The operator would cancel or clear the leave.
    ("leaves", &["fidgets", "storm"]),
    // Every crash loses data, which neither a low n nor a node that is marked down tolerates.
    ("volatile", &["own n", "fidgets"]),
    // It replaces all other faults.
    ("lone clock", &["membership fault", "empty restart", "long absence", "disks fail", "storm"]),
    // So do they.
    ("outages", &[
        "membership fault", "empty restart", "long absence", "disks fail", "storm", "lone clock",
        "fidgets", "resizes",
    ]),
    // Their requests are mostly those of the Raft keyspace.
    ("outages", &["collections", "counters", "siblings", "own n"]),
];

fn conflicts(one: &str, other: &str) -> bool {
    let excludes = |a, b| {
        CONFLICTS
            .iter()
            .any(|(name, others)| *name == a && others.contains(&b))
    };
    excludes(one, other) || excludes(other, one)
}

#[test]
fn every_pair_of_options_occurs_unless_it_conflicts() {
    // For each feature, the bit set of those with which it has occurred.
    let mut partners = [0_u64; FEATURES.len()];
    for run in (0..10_000).map(Options::of_seed) {
        let present = Vec::from_iter((0..FEATURES.len()).filter(|index| FEATURES[*index].1(&run)));
        let bits: u64 = present.iter().map(|index| 1 << index).sum();
        present
            .into_iter()
            .for_each(|index| partners[index] |= bits);
    }
    let mut wrong = Vec::new();
    for (index, (one, _)) in FEATURES.into_iter().enumerate() {
        for (bit, (other, _)) in FEATURES.into_iter().enumerate().skip(index) {
            let occurs = partners[index] & (1 << bit) != 0;
            if occurs == conflicts(one, other) {
                wrong.push(format!("{one} with {other} occurs: {occurs}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
