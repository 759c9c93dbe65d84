//! Orders the nodes within each replica set (row).
//!
//! Each node is first in its share of the rows, rounded down or up. This is always possible: making
//! each of a row's N nodes first with weight 1/N is an exact fractional solution, and a flow problem
//! with integer bounds that has a fractional solution also has an integral one. The same holds for
//! the next position among the remaining nodes.

use std::collections::{BTreeSet, VecDeque};

use super::{Node, Problem, indexes_of};
use crate::member::NodeName;
use crate::ring::ReplicaSet;

/// Returns rows of N nodes, first replica first. With fewer than N nodes, the nodes repeat.
pub(super) fn order(problem: &Problem<'_>, owners: Vec<Vec<Node>>) -> Vec<Vec<Node>> {
    let previous = problem.had.iter().map(|had| had.first().copied());
    let firsts = Firsts::new(problem.nodes.len(), &owners, previous).choose();
    owners
        .into_iter()
        .enumerate()
        .map(|(partition, owners)| match firsts[partition] {
            Some(first) => row(problem, partition, owners, first),
            None => Vec::new(),
        })
        .collect()
}

/// Returns `rows` with each of the first `positions` balanced, by few exchanges within rows. A node
/// repeats only after all nodes of its row.
pub(crate) fn balance_positions(rows: &[ReplicaSet], positions: usize) -> Vec<ReplicaSet> {
    let names: BTreeSet<&NodeName> = rows.iter().flatten().collect();
    let names: Vec<NodeName> = names.into_iter().cloned().collect();
    let mut owners: Vec<Vec<Node>> = rows.iter().map(|row| indexes_of(row, &names)).collect();
    for position in 0..positions {
        let rest = |row: &Vec<Node>| row.iter().copied().skip(position).collect();
        let candidates: Vec<Vec<Node>> = owners.iter().map(rest).collect();
        let chosen = Firsts::new(names.len(), &candidates, std::iter::repeat(None)).choose();
        for (row, chosen) in owners.iter_mut().zip(chosen) {
            if let Some(current) = row.iter().position(|node| Some(*node) == chosen) {
                row.swap(position, current);
            }
        }
    }
    let named = |(owners, row): (&Vec<Node>, &ReplicaSet)| {
        let repeated = owners.iter().cycle().take(row.len());
        repeated.map(|node| names[*node].clone()).collect()
    };
    owners.iter().zip(rows).map(named).collect()
}

fn row(problem: &Problem<'_>, partition: usize, mut owners: Vec<Node>, first: Node) -> Vec<Node> {
    let nodes = problem.nodes.len();
    if owners.len() == nodes {
        // Rotate the name order to start at `first`, so that every position is equally balanced.
        owners.sort_by_key(|&n| (n + nodes - first) % nodes);
    } else {
        // The first replica, then previous owners in their previous order, then new owners.
        let before = |n: Node| problem.had[partition].iter().position(|&h| h == n);
        owners.sort_by_key(|&n| (n != first, before(n).unwrap_or(usize::MAX), n));
    }
    owners
        .iter()
        .copied()
        .cycle()
        .take(problem.replicas)
        .collect()
}

/// The choice of a first replica for each row.
struct Firsts<'a> {
    owners: &'a [Vec<Node>],
    /// The first replica of each row. `None` only if the row is empty.
    first: Vec<Option<Node>>,
    /// For each node, the rows in which it is first.
    rows_of: Vec<Vec<usize>>,
    min: Vec<usize>,
    max: Vec<usize>,
}

impl<'a> Firsts<'a> {
    /// Starts from the `previous` first replicas where they are still owners, and otherwise from
    /// the first owner listed.
    fn new(
        nodes: usize,
        owners: &'a [Vec<Node>],
        previous: impl Iterator<Item = Option<Node>>,
    ) -> Firsts<'a> {
        let mut load = vec![0; nodes];
        for &node in owners.iter().flatten() {
            load[node] += 1;
        }
        let total = load.iter().sum::<usize>().max(1);
        let first: Vec<Option<Node>> = owners
            .iter()
            .zip(previous)
            .map(|(owners, previous)| {
                let before = previous.filter(|n| owners.contains(n));
                before.or(owners.first().copied())
            })
            .collect();
        let mut rows_of = vec![Vec::new(); nodes];
        for (row, node) in first.iter().enumerate() {
            if let Some(node) = *node {
                rows_of[node].push(row);
            }
        }
        Firsts {
            owners,
            first,
            rows_of,
            min: load.iter().map(|l| l * owners.len() / total).collect(),
            max: load
                .iter()
                .map(|l| (l * owners.len()).div_ceil(total))
                .collect(),
        }
    }

    fn count(&self, node: Node) -> usize {
        self.rows_of[node].len()
    }

    fn choose(mut self) -> Vec<Option<Node>> {
        // Nodes above their maximum pass rows on, preferably to nodes below their minimum.
        for node in 0..self.rows_of.len() {
            while self.count(node) > self.max[node] {
                let passed = self.pass(node, |s, n| s.count(n) < s.min[n])
                    || self.pass(node, |s, n| s.count(n) < s.max[n]);
                if !passed {
                    break;
                }
            }
        }
        // Nodes below their minimum then take rows from nodes with a surplus. Donors go in reverse
        // name order, so that the earliest names keep the remainder.
        for node in (0..self.rows_of.len()).rev() {
            while self.count(node) > self.min[node] && self.pass(node, |s, n| s.count(n) < s.min[n])
            {
            }
        }
        self.first
    }

    /// Shifts one first-replica role from `from` to the nearest node that satisfies `wants`, along
    /// a chain of rows shared by consecutive nodes. Returns whether such a node was found.
    fn pass(&mut self, from: Node, wants: impl Fn(&Self, Node) -> bool) -> bool {
        let mut came_by: Vec<Option<usize>> = vec![None; self.rows_of.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for &row in &self.rows_of[node] {
                for &next in &self.owners[row] {
                    if next == from || came_by[next].is_some() {
                        continue;
                    }
                    came_by[next] = Some(row);
                    if wants(self, next) {
                        self.pass_along(from, next, &came_by);
                        return true;
                    }
                    queue.push_back(next);
                }
            }
        }
        false
    }

    fn pass_along(&mut self, from: Node, to: Node, came_by: &[Option<usize>]) {
        let mut node = to;
        while node != from {
            let row = came_by[node].expect("the search came to each node of the chain by a row");
            let before = self.first[row]
                .replace(node)
                .expect("a row on the chain has a first");
            self.rows_of[before].retain(|&r| r != row);
            self.rows_of[node].push(row);
            node = before;
        }
    }
}
