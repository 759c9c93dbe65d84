//! Reads a result directory.
//!
//! A missing file only omits the charts that need it. A malformed file is an error that names it.
//!
//! - [`summary`]: the summary of the run.
//! - `rows`: CSV parsing.
//! - [`operation`]: the files of one operation type.
//! - [`events`]: events during the run.
//! - `life`: the results of `scripts/life`.

pub mod events;
pub(crate) mod life;
pub mod operation;
mod rows;
pub mod summary;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::error::Error;
use events::Event;
use operation::Operation;
use summary::Summary;

/// The results of a run, and of the fixed-rate runs in its subdirectories.
#[derive(Debug, Clone)]
pub struct Results {
    /// The contents of `summary.json`; `None` if the benchmark was killed before writing it.
    pub summary: Option<Summary>,
    /// The operation types that have result files, sorted by name.
    pub operations: Vec<Operation>,
    /// The events during the run, in chronological order.
    pub events: Vec<Event>,
    /// The fixed-rate runs in subdirectories, in ascending order of rate.
    pub at_rates: Vec<Summary>,
}

impl Results {
    /// Reads all results in `dir`. Fails if there are none or a file is malformed.
    pub fn read(dir: &Path) -> Result<Results, Error> {
        let files = entries(dir)?;
        let names = files.iter().filter_map(|path| path.file_name()?.to_str());
        let operations: BTreeSet<&str> = names.filter_map(operation::named_by).collect();
        let operations = operations
            .into_iter()
            .map(|name| Operation::read(dir, name));
        let results = Results {
            summary: Summary::read(&dir.join("summary.json"))?,
            operations: operations.collect::<Result<_, Error>>()?,
            events: events::read(&dir.join("events.csv"))?,
            at_rates: at_rates(&files)?,
        };
        if results.operations.is_empty() && results.at_rates.is_empty() {
            return Err(Error::NoResults(dir.to_owned()));
        }
        Ok(results)
    }

    /// Returns the start of the run in Unix microseconds. Without a summary, uses the time of the
    /// earliest operation.
    pub fn started_us(&self) -> i64 {
        let first_seen = || {
            let operations = self.operations.iter();
            let firsts = operations.filter_map(|operation| {
                let all = operation.single.iter().map(|single| single.at_us);
                all.min()
            });
            firsts.min().unwrap_or(0)
        };
        match &self.summary {
            Some(summary) => summary.started.saturating_mul(1000),
            None => first_seen(),
        }
    }
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound => Error::NoResults(dir.to_owned()),
        _ => Error::read(dir, error),
    };
    let entries = std::fs::read_dir(dir).map_err(read)?;
    let paths = entries.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>().map_err(read)?;
    paths.sort();
    Ok(paths)
}

fn at_rates(paths: &[PathBuf]) -> Result<Vec<Summary>, Error> {
    let mut runs = Vec::new();
    for dir in paths.iter().filter(|path| path.is_dir()) {
        let summary = Summary::read(&dir.join("summary.json"))?;
        let is_at_a_rate =
            |run: &Summary| run.offered_per_s.is_some() && !run.operations.is_empty();
        runs.extend(summary.filter(is_at_a_rate));
    }
    runs.sort_by(|one, other| f64::total_cmp(&one.offered(), &other.offered()));
    Ok(runs)
}
