//! The command sweep: the CPU time of every data command, in standalone mode on disk, against that
//! of Valkey with every write synced.
//!
//! In reading order:
//!
//! - `fixtures`: the keys
//! - `pattern` and `catalogue`: the requests
//! - `testbed`: the measurement
//! - `report`: the results
//! - `complexity`: a test that counts the store accesses of the same requests

mod catalogue;
#[cfg(test)]
mod complexity;
mod fixtures;
mod pattern;
mod report;
mod testbed;

use anyhow::{Result, ensure};

pub(super) use self::catalogue::Workload;
pub(super) use self::fixtures::Shape;
pub use self::report::Report;
pub(super) use self::testbed::Testbed;
use super::RunSize;
use super::peers::Peer;

/// Maximum number of requests between two readings of a server's CPU clock.
const MAX_BATCH_REQUESTS: usize = 200;
const SMALL: Shape = Shape::new(16);
const LARGE: Shape = Shape::new(10_000);

/// Measures the commands and `@groups` in `names`, or all commands if it is empty.
pub fn sweep(names: &[String], size: RunSize) -> Result<Report> {
    let mut workloads = catalogue::workloads()?;
    for name in names {
        let is_known = workloads.iter().any(|it| it.matches(name));
        ensure!(is_known, "{name} is not a command or @group of the sweep");
    }
    ensure!(
        Peer::Valkey.is_installed(),
        "valkey-server is not installed"
    );
    workloads.retain(|it| names.is_empty() || names.iter().any(|name| it.matches(name)));
    let mut report = Report::default();
    for (label, shape) in [("small", SMALL), ("large", LARGE)] {
        eprintln!("{label} keys: {} workloads", workloads.len());
        let mut testbed = Testbed::start(&workloads, shape)?;
        for workload in &workloads {
            let request = &workload.text;
            match testbed.measure(workload, size) {
                Ok(costs) => report.add(request, label, &costs),
                Err(error) => report
                    .failures
                    .push(format!("{request}, {label}: {error:#}")),
            }
        }
        workloads.retain(Workload::depends_on_size);
        if workloads.is_empty() {
            break;
        }
    }
    Ok(report)
}
