//! The rule that weighs zones against shares, and the zones on which a quorum depends.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::member::NodeName;
use crate::ring::Ring;

/// The rule by which a commit places replicas.
///
/// Every choice that depends on it must stay the same for `Balanced`, because releases before
/// [`WITH_ZONE_PLACEMENT`](crate::WITH_ZONE_PLACEMENT) compute the same plans and fallbacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    /// Each node holds its weighted share. Replica sets span as many zones as that allows.
    #[default]
    Balanced,
    /// Each replica set is spread evenly over the zones. Weights apply as far as that allows.
    Zones,
}

impl Placement {
    /// Returns the rule called `name`, or `None` if there is none.
    pub fn named(name: &str) -> Option<Placement> {
        let all = [Placement::Balanced, Placement::Zones];
        all.into_iter().find(|it| it.to_string() == name)
    }

    pub(crate) fn is_balanced(&self) -> bool {
        *self == Placement::Balanced
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Placement::Balanced => "balanced",
            Placement::Zones => "zones",
        })
    }
}

/// Returns a warning for each zone without which a partition, the chosen members of a keyspace or
/// the cluster's members have no majority. A cluster in a single zone gets none.
#[doc(hidden)]
pub fn zone_warnings(ring: &Ring) -> Vec<String> {
    let owners: BTreeSet<&NodeName> = ring.rows.iter().flatten().collect();
    let zones: BTreeSet<_> = owners.iter().map(|node| ring.zone_of(node)).collect();
    if zones.len() < 2 {
        return Vec::new();
    }
    let warning = |&zone: &Option<&str>| {
        let rows = ring.rows.iter();
        let partitions = rows.filter(|row| is_critical(ring, zone, *row)).count();
        let mut losses = Vec::new();
        if partitions > 0 {
            losses.push(format!("{partitions} of {} partitions", ring.rows.len()));
        }
        for (_, keyspace) in ring.keyspaces.all() {
            if is_critical(ring, zone, &keyspace.members) {
                losses.push(format!("the chosen members of keyspace {}", keyspace.name));
            }
        }
        if is_critical(ring, zone, ring.electorate()) {
            losses.push("the cluster's members".to_owned());
        }
        let remedy = match ring.placement {
            _ if zones.len() < 3 => "add a third zone",
            _ if partitions == 0 => "spread the members evenly over the zones",
            _ if !ring.next.is_empty() => "transfers are still pending",
            Placement::Balanced => "run `rkv cluster placement zones` and commit",
            Placement::Zones => {
                "run `rkv cluster placement zones` again and commit, with all members up"
            }
        };
        let zone = zone.map_or("the nodes without a zone".to_owned(), |it| {
            format!("zone {it}")
        });
        (!losses.is_empty()).then(|| {
            let losses = losses.join(" and ");
            format!("the loss of {zone} would leave {losses} without a majority; {remedy}")
        })
    };
    zones.iter().filter_map(warning).collect()
}

/// Returns whether `zone` has at least half of `nodes`.
fn is_critical<'a>(
    ring: &Ring,
    zone: Option<&str>,
    nodes: impl IntoIterator<Item = &'a NodeName>,
) -> bool {
    let (mut inside, mut all) = (0, 0);
    for node in nodes {
        inside += usize::from(ring.zone_of(node) == zone);
        all += 1;
    }
    inside > 0 && 2 * inside >= all
}
