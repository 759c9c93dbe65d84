//! Counts replies towards a quorum.
//!
//! An owner's reply counts once for each of the first n replica positions that it holds. In a
//! cluster with fewer than n nodes, a node can hold several. A fallback's reply counts once. A put
//! also needs w distinct nodes, or as many as were reachable at its start if that is fewer, so that
//! three positions on one disk are not mistaken for three replicas.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The role in which a node takes part in a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The node is in the partition's replica set.
    #[serde(rename = "primary")]
    Owner,
    /// The node substitutes for an unavailable owner.
    #[serde(rename = "fallback")]
    Fallback,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Owner => "primary",
            Role::Fallback => "fallback",
        })
    }
}

/// Reply counts, either received or required.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// Number of replica positions.
    pub places: usize,
    /// Number of those positions that are served by owners.
    pub owners: usize,
    /// Number of distinct nodes.
    pub nodes: usize,
}

impl Tally {
    /// Counts a reply from one more node. `places` is the number of positions that an owner holds,
    /// and is ignored for a fallback.
    pub fn count(&mut self, role: Role, places: usize) {
        self.nodes += 1;
        match role {
            Role::Owner => {
                self.places += places;
                self.owners += places;
            }
            Role::Fallback => self.places += 1,
        }
    }

    /// Returns whether every count is at least that in `needed`.
    pub fn meets(&self, needed: &Tally) -> bool {
        self.places >= needed.places && self.owners >= needed.owners && self.nodes >= needed.nodes
    }

    /// Returns the actual and required value of the first count that falls short, or of the
    /// positions if none does.
    pub fn of(&self, needed: &Tally) -> (usize, usize) {
        let measures = [
            (self.places, needed.places),
            (self.owners, needed.owners),
            (self.nodes, needed.nodes),
        ];
        let short = measures.into_iter().find(|(is, needed)| is < needed);
        short.unwrap_or(measures[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_count_per_position_and_fallbacks_once() {
        let needed = |places, owners, nodes| Tally {
            places,
            owners,
            nodes,
        };
        let mut tally = Tally::default();
        tally.count(Role::Owner, 2);
        assert_eq!(tally, needed(2, 2, 1));
        assert!(tally.meets(&needed(2, 2, 1)) && !tally.meets(&needed(2, 0, 2)));
        assert_eq!(tally.of(&needed(2, 0, 2)), (1, 2), "too few nodes");
        tally.count(Role::Fallback, 2);
        assert_eq!(tally, needed(3, 2, 2));
        assert!(tally.meets(&needed(3, 2, 2)) && !tally.meets(&needed(3, 3, 2)));
    }
}
