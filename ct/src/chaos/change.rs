//! Chooses the next membership change of a chaos run.

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use super::stats::Stats;

/// Maximum growth beyond the initial number of members.
const MAX_EXTRA_MEMBERS: usize = 2;

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A new node joins.
    Join,
    /// A member hands off its replicas and exits.
    Leave,
    /// A new node replaces a member.
    Replace,
    /// A new node replaces a dead member, without handoff.
    ForceReplace,
    /// A dead member is removed, without handoff.
    Remove,
    /// A member rejoins with an empty data directory.
    RejoinEmpty,
    /// A member is killed, marked down and restarted.
    DownAndBack,
    /// Transfers are paused for a while.
    HoldTransfers,
}

impl Change {
    /// All changes.
    pub const ALL: [Change; 8] = [
        Change::Join,
        Change::Leave,
        Change::Replace,
        Change::ForceReplace,
        Change::Remove,
        Change::RejoinEmpty,
        Change::DownAndBack,
        Change::HoldTransfers,
    ];

    /// Returns the name of the change's counter.
    pub fn name(self) -> String {
        format!("member: {self:?}")
    }

    /// Picks a random change that keeps the cluster near `usual` members. Favours changes that have
    /// been rare so far.
    pub fn drawn(rng: &mut impl Rng, members: usize, usual: usize, told: &Stats) -> Change {
        let any = &Change::ALL[3..];
        let least = any.iter().min_by_key(|it| told.how_often(&it.name()));
        let few = [Change::Join, Change::Join, Change::Replace];
        let many = [Change::Leave, Change::Leave, Change::Replace];
        let drawn = match rng.random_range(0..8) {
            0..2 => any.choose(rng),
            2..4 => least,
            _ if members <= usual => few.choose(rng),
            _ if members >= usual + MAX_EXTRA_MEMBERS => many.choose(rng),
            4..6 => few.choose(rng),
            _ => many.choose(rng),
        };
        *drawn.unwrap_or(&Change::Join)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn every_change_occurs_in_a_run() {
        for seed in 0..100 {
            let (told, mut rng) = (Stats::new(false), ChaCha8Rng::seed_from_u64(seed));
            let mut members = 5;
            for _ in 0..60 {
                let change = Change::drawn(&mut rng, members, 5, &told);
                members = match change {
                    Change::Join => members + 1,
                    // The operator does not remove a member from a small cluster.
                    Change::Remove if members < 5 => continue,
                    Change::Leave | Change::Remove => members - 1,
                    _ => members,
                };
                assert!((4..=7).contains(&members), "{members} members");
                told.count(&change.name());
            }
            let never: Vec<_> = Change::ALL.map(|it| it.name()).to_vec();
            let never: Vec<_> = never.iter().filter(|it| told.how_often(it) == 0).collect();
            assert!(never.is_empty(), "seed {seed}: never {never:?}");
        }
    }
}
