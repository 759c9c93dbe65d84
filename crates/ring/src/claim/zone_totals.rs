//! Bounds the number of replicas in each zone, so that every replica set can be spread evenly.
//!
//! Let k be the lowest limit on a partition's replicas per zone under which the zones can hold all
//! replicas. Each zone then holds between (k - 1)·Q and k·Q, as far as its nodes can. With Z zones
//! that have enough nodes, k is ⌈N/Z⌉.

use super::Claimable;
use super::quota::shares;

/// The floating-point error below which a zone's total counts as within its bounds.
const TOLERANCE: f64 = 1e-7;

/// The bounds on the replicas of each zone, including those of its fixed nodes.
pub(super) struct ZoneTotals<'a> {
    zone_of: &'a [usize],
    fixed: Vec<usize>,
    pub(super) min: Vec<usize>,
    pub(super) max: Vec<usize>,
}

impl<'a> ZoneTotals<'a> {
    /// Computes the minimum and maximum number of replicas of each zone, over all partitions.
    ///
    /// `zone_of` and `current_counts` have the zone and the current number of replicas of each of
    /// `nodes`. `partitions` is Q, and `distinct` is the number of distinct nodes in a replica set.
    ///
    /// The bounds are (k - 1)·Q and k·Q, for the lowest k with which the zones can hold all
    /// `distinct`·Q replicas. The maximum lets the claim put at most k replicas of each partition
    /// in a zone, which limits what the loss of that zone takes. The minimum keeps low weights from
    /// leaving a zone underused.
    ///
    /// **Invariant:** a zone can reach both of its bounds. They are raised to the replicas of its
    /// fixed nodes, which cannot move, and lowered to its capacity: those replicas, plus one per
    /// partition on each other node.
    pub(super) fn new(
        nodes: &[&Claimable],
        zone_of: &'a [usize],
        current_counts: &[usize],
        partitions: usize,
        distinct: usize,
    ) -> ZoneTotals<'a> {
        let zones = zone_of.iter().max().map_or(0, |zone| zone + 1);
        let (mut fixed, mut room) = (vec![0; zones], vec![0; zones]);
        for (node, &zone) in zone_of.iter().enumerate() {
            match nodes[node].fixed {
                true => fixed[zone] += current_counts[node],
                false => room[zone] += partitions,
            }
        }
        // The total of each zone if it gets `per_row` replicas of each partition, as far as it can.
        let totals = |per_row: usize| -> Vec<usize> {
            let total = |z: usize| (per_row * partitions).clamp(fixed[z], fixed[z] + room[z]);
            (0..zones).map(total).collect()
        };
        let suffices = |&k: &usize| totals(k).iter().sum::<usize>() >= distinct * partitions;
        // This is k. It need not exceed `distinct`, which lets one zone hold a whole replica set.
        let per_row = (1..distinct).find(suffices).unwrap_or(distinct);
        let (min, max) = (totals(per_row.saturating_sub(1)), totals(per_row));
        ZoneTotals {
            zone_of,
            fixed,
            min,
            max,
        }
    }

    /// Divides `copies` among the non-fixed nodes by weight, within the bounds of their zones.
    ///
    /// Each round pins the zones above their bounds, or those below if they are further off in
    /// total. Redistributing the difference would only move these zones further out.
    pub(super) fn shares(&self, nodes: &[&Claimable], cap: usize, mut copies: usize) -> Vec<f64> {
        let mut pinned_shares = vec![0.0; nodes.len()];
        let mut is_open = vec![true; self.fixed.len()];
        loop {
            let open_shares = shares(nodes, |n| is_open[self.zone_of[n]], cap, copies);
            let mut totals: Vec<f64> = self.fixed.iter().map(|&it| it as f64).collect();
            for (share, &zone) in open_shares.iter().zip(self.zone_of) {
                totals[zone] += share;
            }
            let excess =
                |z: usize| totals[z] - totals[z].clamp(self.min[z] as f64, self.max[z] as f64);
            let is_outside = |&zone: &usize| is_open[zone] && excess(zone).abs() > TOLERANCE;
            let mut outside: Vec<usize> = (0..totals.len()).filter(is_outside).collect();
            if outside.is_empty() {
                add(&mut pinned_shares, &open_shares);
                return pinned_shares;
            }
            let is_above = outside.iter().map(|&zone| excess(zone)).sum::<f64>() > 0.0;
            outside.retain(|&zone| (excess(zone) > 0.0) == is_above);
            let bounds = if is_above { &self.max } else { &self.min };
            for zone in outside {
                let total = bounds[zone] - self.fixed[zone];
                let in_zone = shares(nodes, |n| self.zone_of[n] == zone, cap, total);
                add(&mut pinned_shares, &in_zone);
                copies = copies.saturating_sub(total);
                is_open[zone] = false;
            }
        }
    }
}

fn add(sums: &mut [f64], shares: &[f64]) {
    for (sum, share) in sums.iter_mut().zip(shares) {
        *sum += share;
    }
}
