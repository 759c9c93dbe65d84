//! Computes how many replicas each node gets, and how many replicas of a partition each zone gets.

use std::collections::BTreeMap;

use super::zone_totals::ZoneTotals;
use super::{Claimable, Node};
use crate::claim::placement::Placement;

/// The number of replicas that each node should hold.
pub(super) struct Quotas {
    /// The initial quotas, which add up to the total number of replicas.
    pub(super) initial: Vec<usize>,
    /// The share rounded down.
    pub(super) min: Vec<usize>,
    /// The share rounded up.
    pub(super) max: Vec<usize>,
}

impl Quotas {
    /// Computes each node's weighted share of the replicas, capped at one replica per partition and
    /// rounded so that the shares add up.
    ///
    /// Nodes are rounded up in this order: nodes in zones that have fewer replicas than there are
    /// partitions, nodes that already hold the extra replica, the larger fraction, the earlier
    /// name. With [`Placement::Zones`], the bounds of [`ZoneTotals`] precede all of these.
    pub(super) fn new(
        placement: Placement,
        nodes: &[&Claimable],
        zone_of: &[usize],
        had: &[Vec<Node>],
        distinct: usize,
    ) -> Quotas {
        let partitions = had.len();
        let mut current_counts = vec![0; nodes.len()];
        for &node in had.iter().flat_map(|row| row.iter().take(distinct)) {
            current_counts[node] += 1;
        }
        let fixed: usize = (0..nodes.len())
            .filter(|&n| nodes[n].fixed)
            .map(|n| current_counts[n])
            .sum();
        let free = (partitions * distinct).saturating_sub(fixed);
        let totals = (placement == Placement::Zones)
            .then(|| ZoneTotals::new(nodes, zone_of, &current_counts, partitions, distinct));
        let shares = match &totals {
            Some(totals) => totals.shares(nodes, partitions, free),
            None => shares(nodes, |_| true, partitions, free),
        };

        let rounded = |round: fn(f64) -> f64| -> Vec<usize> {
            let capacity = |n: Node| {
                if nodes[n].fixed {
                    current_counts[n]
                } else {
                    round(shares[n]) as usize
                }
            };
            (0..nodes.len()).map(capacity).collect()
        };
        let (min, max) = (rounded(f64::floor), rounded(f64::ceil));
        let mut quotas = min.clone();
        let mut in_zone = vec![0; zone_of.iter().max().map_or(0, |z| z + 1)];
        for (node, &zone) in zone_of.iter().enumerate() {
            in_zone[zone] += quotas[node];
        }
        let mut candidates: Vec<Node> = (0..nodes.len()).filter(|&n| max[n] > min[n]).collect();
        candidates.sort_by(|&a, &b| {
            let keeps = |n: Node| current_counts[n] > quotas[n];
            let fraction = |n: Node| shares[n].fract();
            keeps(b)
                .cmp(&keeps(a))
                .then(fraction(b).total_cmp(&fraction(a)))
                .then(a.cmp(&b))
        });
        let given: usize = quotas.iter().sum::<usize>() - fixed;
        for _ in given..free {
            let below = |bound: &dyn Fn(usize) -> usize| {
                let mut zones = candidates.iter().map(|&n| zone_of[n]);
                zones.position(|zone| in_zone[zone] < bound(zone))
            };
            let preferred = match &totals {
                Some(totals) => {
                    below(&|zone| totals.min[zone]).or_else(|| below(&|zone| totals.max[zone]))
                }
                None => below(&|_| partitions),
            };
            let Some(at) = preferred.or((!candidates.is_empty()).then_some(0)) else {
                break;
            };
            let node = candidates.remove(at);
            quotas[node] += 1;
            in_zone[zone_of[node]] += 1;
        }
        Quotas {
            initial: quotas,
            min,
            max,
        }
    }
}

/// Divides `copies` by weight among the non-fixed nodes that satisfy `is_included`, capping each
/// share at `cap`. The excess of a capped node goes to the others by weight.
pub(super) fn shares(
    nodes: &[&Claimable],
    is_included: impl Fn(Node) -> bool,
    cap: usize,
    copies: usize,
) -> Vec<f64> {
    let cap = cap as f64;
    let mut shares = vec![0.0; nodes.len()];
    let mut open: Vec<Node> = (0..nodes.len())
        .filter(|&n| !nodes[n].fixed && is_included(n))
        .collect();
    let mut left = copies as f64;
    loop {
        let weights: f64 = open.iter().map(|&n| weight(nodes[n])).sum();
        let share = |n: Node| left * weight(nodes[n]) / weights;
        let (full, rest): (Vec<Node>, Vec<Node>) = open.iter().partition(|&&n| share(n) >= cap);
        if full.is_empty() {
            for &n in &open {
                shares[n] = near_whole(share(n));
            }
            return shares;
        }
        for &n in &full {
            shares[n] = cap;
        }
        left = (left - cap * full.len() as f64).max(0.0);
        open = rest;
    }
}

/// Returns the node's weight, clamped to a range that is safe for the computation.
fn weight(node: &Claimable) -> f64 {
    if node.weight.is_nan() {
        1.0
    } else {
        node.weight.clamp(1e-6, 1e6)
    }
}

/// Rounds `share` to an integer if it differs from one only by floating-point error.
fn near_whole(share: f64) -> f64 {
    let rounded = share.round();
    if (share - rounded).abs() < 1e-6 {
        rounded
    } else {
        share
    }
}

/// Returns each node's zone index. Zones are numbered in name order.
pub(super) fn number_zones(nodes: &[&Claimable]) -> Vec<usize> {
    let mut numbers: BTreeMap<Option<&str>, usize> =
        nodes.iter().map(|n| (n.zone.as_deref(), 0)).collect();
    for (number, slot) in numbers.values_mut().enumerate() {
        *slot = number;
    }
    nodes.iter().map(|n| numbers[&n.zone.as_deref()]).collect()
}

/// The bounds on how many replicas of one partition each zone may hold.
///
/// With Q partitions, a zone whose nodes hold L replicas in total gets L / Q of each row, rounded
/// down or up. A zone with at most Q replicas thus never appears twice in a row, and one with at
/// least Q appears in every row. No assignment with these quotas has more distinct zones. If no
/// zones are configured, there is a single zone and the bounds have no effect.
pub(super) struct Zones {
    zone_of: Vec<usize>,
    min: Vec<usize>,
    max: Vec<usize>,
    /// Zones that must appear in every row. There are never more than a row has nodes.
    everywhere: Vec<usize>,
}

impl Zones {
    pub(super) fn new(zone_of: Vec<usize>, quotas: &Quotas, partitions: usize) -> Zones {
        let mut copies = vec![0; zone_of.iter().max().map_or(0, |z| z + 1)];
        for (node, &zone) in zone_of.iter().enumerate() {
            copies[zone] += quotas.initial[node];
        }
        let min: Vec<usize> = copies.iter().map(|c| c / partitions).collect();
        Zones {
            zone_of,
            max: copies.iter().map(|c| c.div_ceil(partitions)).collect(),
            everywhere: (0..min.len()).filter(|&z| min[z] > 0).collect(),
            min,
        }
    }

    /// Returns the number of zones.
    pub(super) fn number(&self) -> usize {
        self.min.len()
    }

    pub(super) fn zone_of(&self, node: Node) -> usize {
        self.zone_of[node]
    }

    fn count(&self, row: &[Node], zone: usize) -> usize {
        row.iter().filter(|&&n| self.zone_of[n] == zone).count()
    }

    /// Returns whether `row` exceeds the upper bound for the zone of `node`.
    pub(super) fn too_many(&self, row: &[Node], node: Node) -> bool {
        self.count(row, self.zone_of[node]) > self.max[self.zone_of[node]]
    }

    /// Returns whether `row` is above the lower bound for the zone of `node`.
    pub(super) fn can_spare(&self, row: &[Node], node: Node) -> bool {
        self.count(row, self.zone_of[node]) > self.min[self.zone_of[node]]
    }

    /// Returns whether `row` is below the upper bound for the zone of `node`.
    pub(super) fn has_room(&self, row: &[Node], node: Node) -> bool {
        self.count(row, self.zone_of[node]) < self.max[self.zone_of[node]]
    }

    /// Returns how many nodes `row` needs to meet the lower bounds of all zones.
    pub(super) fn missing(&self, row: &[Node]) -> usize {
        let missing = |&z: &usize| self.min[z].saturating_sub(self.count(row, z));
        self.everywhere.iter().map(missing).sum()
    }

    /// Returns whether `row` is below the lower bound for the zone of `node`.
    pub(super) fn misses(&self, row: &[Node], node: Node) -> bool {
        self.count(row, self.zone_of[node]) < self.min[self.zone_of[node]]
    }

    /// Returns whether the zone bounds allow `to` to replace `from` in `row`.
    pub(super) fn may_swap(&self, row: &[Node], from: Node, to: Node) -> bool {
        self.zone_of[from] == self.zone_of[to]
            || (self.can_spare(row, from) && self.has_room(row, to))
    }
}
