//! The outcomes of a run, by kind of file and fault.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::fault::{Cell, Fault, Target};

/// How a case ended. A later variant is the more severe one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// All data was correct, and the node needed no help.
    Unaffected,
    /// The node repaired the damage and kept its store.
    Repaired,
    /// The node replaced its store.
    Rebuilt,
    /// Reads named the file, and a salvage recovered the rest.
    ReadErrors,
    /// The node named the file instead of starting, and a salvage recovered the rest.
    Refused,
    Failed,
}

impl Outcome {
    /// Returns its letter in the matrix, and its name.
    fn labels(self) -> (char, &'static str) {
        match self {
            Outcome::Unaffected => ('u', "unaffected"),
            Outcome::Repaired => ('r', "repaired in place"),
            Outcome::Rebuilt => ('b', "rebuilt"),
            Outcome::ReadErrors => ('e', "read errors, salvaged"),
            Outcome::Refused => ('s', "start refused, salvaged"),
            Outcome::Failed => ('F', "FAILED"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.labels().1)
    }
}

/// The outcomes of a run. It displays as a matrix of files and faults.
#[derive(Debug, Default)]
pub struct Summary {
    cells: BTreeMap<Cell, BTreeMap<Outcome, usize>>,
    totals: BTreeMap<Outcome, usize>,
    failed_seeds: BTreeSet<u64>,
    retries: u64,
}

impl Summary {
    /// Records a case. `cell` is `None` if it failed before the damage.
    pub(super) fn record(&mut self, seed: u64, cell: Option<Cell>, outcome: Outcome, retries: u64) {
        if let Some(cell) = cell {
            let outcomes = self.cells.entry(cell).or_default();
            *outcomes.entry(outcome).or_default() += 1;
        }
        *self.totals.entry(outcome).or_default() += 1;
        if outcome == Outcome::Failed {
            self.failed_seeds.insert(seed);
        }
        self.retries += retries;
    }

    /// Returns whether every case passed and, if there were enough cases, every cell was hit.
    pub fn is_success(&self) -> bool {
        self.failed_seeds.is_empty() && self.missed_cells().is_empty()
    }

    fn missed_cells(&self) -> Vec<Cell> {
        let mut cells = Cell::all();
        let is_full_run = self.totals.values().sum::<usize>() >= cells.len();
        cells.retain(|cell| is_full_run && cell.is_required() && !self.cells.contains_key(cell));
        cells
    }

    fn describe(&self, cell: Cell) -> String {
        let count = |(outcome, count): (&Outcome, _)| format!("{count}{}", outcome.labels().0);
        match self.cells.get(&cell) {
            Some(outcomes) => Vec::from_iter(outcomes.iter().map(count)).join(" "),
            None if cell.exists() => "0".to_owned(),
            None => "-".to_owned(),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut row = |title: &str, cells: [String; Fault::ALL.len()]| {
            let cells = cells.map(|cell| format!(" {cell:<10}")).concat();
            writeln!(out, "{title:<14}{}", cells.trim_end())
        };
        row("", Fault::ALL.map(|(_, name)| name.to_owned()))?;
        for (target, name) in Target::ALL {
            row(
                name,
                Fault::ALL.map(|(fault, _)| self.describe(Cell { target, fault })),
            )?;
        }
        writeln!(out)?;
        for (outcome, count) in &self.totals {
            writeln!(out, "{count:5} {}  {outcome}", outcome.labels().0)?;
        }
        let retries = self.retries;
        writeln!(
            out,
            "{retries:5}    retries while the damaged node was starting"
        )?;
        for Cell { target, fault } in self.missed_cells() {
            writeln!(out, "never hit: {target:?} with {fault:?}")?;
        }
        match self.failed_seeds.is_empty() {
            true => write!(out, "no case failed"),
            false => write!(out, "failed seeds: {:?}", self.failed_seeds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_run_must_hit_every_cell() {
        let (mut summary, cells) = (Summary::default(), Cell::all());
        for cell in &cells[1..] {
            summary.record(0, Some(*cell), Outcome::Repaired, 0);
        }
        assert!(summary.is_success());
        summary.record(0, Some(cells[1]), Outcome::Repaired, 0);
        assert!(!summary.is_success());
        summary.record(0, Some(cells[0]), Outcome::Rebuilt, 0);
        assert!(summary.is_success());
        summary.record(7, None, Outcome::Failed, 0);
        assert!(!summary.is_success());
    }
}
