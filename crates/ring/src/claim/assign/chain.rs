//! Finds the cheapest chain of exchanges that shifts one replica from one node to another.
//!
//! Each replica that a chain creates costs 1. Each planned replica that it avoids creating costs
//! -1.

use std::collections::VecDeque;

use super::Flow;
use crate::claim::Node;

/// Replaces `from` with `to` in `row`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Swap {
    pub(super) row: usize,
    pub(super) from: Node,
    pub(super) to: Node,
}

impl Swap {
    pub(super) fn back(self) -> Swap {
        Swap {
            row: self.row,
            from: self.to,
            to: self.from,
        }
    }
}

/// One edge of a chain. The vertices are the nodes, followed by the zones.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// A replica moves from one node to another.
    Copy(Swap),
    /// A node with one replica too many has its quota rounded up, provided that another node of its
    /// zone is rounded down.
    Up { node: Node, zone: usize },
    /// That other node is rounded down, and now has one replica too many.
    Down { zone: usize, node: Node },
}

impl Step {
    pub(super) fn from(self) -> usize {
        match self {
            Step::Copy(swap) => swap.from,
            Step::Up { node, .. } => node,
            Step::Down { zone, .. } => zone,
        }
    }

    pub(super) fn to(self) -> usize {
        match self {
            Step::Copy(swap) => swap.to,
            Step::Up { zone, .. } => zone,
            Step::Down { node, .. } => node,
        }
    }
}

/// The result of a search.
pub(super) enum Found {
    Chain { steps: Vec<Step>, cost: i32 },
    Cycle(Vec<Step>),
    Nothing,
}

/// A queue-based Bellman-Ford search for the cheapest chain.
pub(super) struct Search<'a, 'b> {
    flow: &'a Flow<'b>,
    nodes: usize,
    /// For each node, the rows that contain it, excluding banned rows.
    rows_of: Vec<Vec<usize>>,
    /// For each vertex, the cost and the last step of the cheapest chain found so far.
    cost_to: Vec<i32>,
    last: Vec<Option<Step>>,
    queue: VecDeque<usize>,
    queued: Vec<bool>,
    visits: Vec<usize>,
    /// The cheapest node found so far that is below its quota.
    end: Option<Node>,
}

impl<'a, 'b> Search<'a, 'b> {
    pub(super) fn new(flow: &'a Flow<'b>, banned: &[bool]) -> Search<'a, 'b> {
        let nodes = flow.load.len();
        let mut rows_of = vec![Vec::new(); nodes];
        for (row, members) in flow
            .rows
            .iter()
            .enumerate()
            .filter(|(row, _)| !banned[*row])
        {
            for &node in members {
                rows_of[node].push(row);
            }
        }
        let all = nodes + flow.problem.zones.number();
        Search {
            flow,
            nodes,
            rows_of,
            cost_to: vec![i32::MAX; all],
            last: vec![None; all],
            queue: VecDeque::new(),
            queued: vec![false; all],
            visits: vec![0; all],
            end: None,
        }
    }

    pub(super) fn begin_at(&mut self, node: Node) {
        self.cost_to[node] = 0;
        self.queued[node] = true;
        self.queue.push_back(node);
    }

    pub(super) fn run(mut self) -> Found {
        while let Some(at) = self.queue.pop_front() {
            self.queued[at] = false;
            self.visits[at] += 1;
            if self.visits[at] > self.cost_to.len() {
                return self.cycle(at);
            }
            if at < self.nodes {
                self.leave_node(at);
            } else {
                self.leave_zone(at);
            }
            if let Some(end) = self.end
                && self.cost_to[end] <= self.flow.cheapest
            {
                break;
            }
        }
        match self.end {
            Some(end) => self.chain(end),
            None => Found::Nothing,
        }
    }

    fn leave_node(&mut self, from: Node) {
        let flow = self.flow;
        let zone = self.nodes + flow.problem.zones.zone_of(from);
        if flow.quota[from] < flow.problem.quotas.max[from] {
            self.reach(Step::Up { node: from, zone }, self.cost_to[from]);
        }
        let rows = std::mem::take(&mut self.rows_of[from]);
        for &row in &rows {
            let left = self.cost_to[from] - flow.cost(row, from);
            for to in 0..self.nodes {
                // This test avoids most of the work, since adding a node never has a negative cost.
                if left < self.cost_to[to] {
                    let cost = left + flow.cost(row, to);
                    if cost < self.cost_to[to] && flow.may_swap(row, from, to) {
                        self.reach(Step::Copy(Swap { row, from, to }), cost);
                    }
                }
            }
        }
        self.rows_of[from] = rows;
    }

    fn leave_zone(&mut self, zone: usize) {
        let flow = self.flow;
        for node in 0..self.nodes {
            let same = self.nodes + flow.problem.zones.zone_of(node) == zone;
            if same && flow.quota[node] > flow.problem.quotas.min[node] {
                self.reach(Step::Down { zone, node }, self.cost_to[zone]);
            }
        }
    }

    fn reach(&mut self, step: Step, cost: i32) {
        let to = step.to();
        if cost >= self.cost_to[to] {
            return;
        }
        self.cost_to[to] = cost;
        self.last[to] = Some(step);
        let is_end = to < self.nodes && self.flow.has_room(to);
        if is_end && self.end.is_none_or(|end| cost < self.cost_to[end]) {
            self.end = Some(to);
        }
        if !std::mem::replace(&mut self.queued[to], true) {
            self.queue.push_back(to);
        }
    }

    /// Returns the steps that lead to `end`, in order, or the cycle among them if there is one.
    fn chain(&self, end: Node) -> Found {
        let mut steps = Vec::new();
        let mut at = end;
        while let Some(step) = self.last[at] {
            steps.push(step);
            if steps.len() > self.last.len() {
                return self.cycle(at);
            }
            at = step.from();
        }
        steps.reverse();
        Found::Chain {
            steps,
            cost: self.cost_to[end],
        }
    }

    /// Returns the cycle that `at` is on or leads back to. A chain can only exceed the number of
    /// vertices if it contains a negative-cost cycle.
    fn cycle(&self, mut at: usize) -> Found {
        for _ in 0..self.last.len() {
            match self.last[at] {
                Some(step) => at = step.from(),
                None => return Found::Nothing,
            }
        }
        let mut steps = Vec::new();
        let start = at;
        while let Some(step) = self.last[at] {
            steps.push(step);
            at = step.from();
            if at == start {
                break;
            }
        }
        steps.reverse();
        Found::Cycle(steps)
    }
}
