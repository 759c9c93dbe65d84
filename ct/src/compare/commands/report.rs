//! The results of the sweep, sorted by ratio.

use std::fmt::Write;

use serde::Serialize;

use super::testbed::Costs;
use crate::compare::spread::spread;
use crate::compare::table::aligned;

/// The ratio to Valkey above which a workload is an outlier.
const MAX_RATIO: f64 = 10.0;
/// The same for the ratio of churned to fresh data.
const MAX_CHURN_RATIO: f64 = 1.5;

/// The results of a sweep.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    rows: Vec<Row>,
    /// The workloads that failed, each with its error.
    pub failures: Vec<String>,
}

/// The median CPU time per request of one workload at one size, as `[rkv, Valkey]`.
#[derive(Debug, Serialize)]
struct Row {
    request: String,
    size: &'static str,
    batch_requests: usize,
    fresh_us: [f64; 2],
    churned_us: [f64; 2],
}

impl Row {
    /// Returns the ratios to Valkey when fresh and after churn.
    fn ratios(&self) -> [f64; 2] {
        [self.fresh_us, self.churned_us].map(|[rkv, valkey]| rkv / valkey)
    }

    fn worst_ratio(&self) -> f64 {
        let [fresh, churned] = self.ratios();
        fresh.max(churned)
    }

    fn churn_ratio(&self) -> f64 {
        self.churned_us[0] / self.fresh_us[0]
    }

    fn fields(&self) -> [String; 8] {
        let [fresh, churned] = self.ratios().map(|ratio| format!("{ratio:.1}"));
        let times = |[rkv, valkey]: [f64; 2]| format!("{rkv:.1} / {valkey:.1}");
        [
            self.request.clone(),
            self.size.to_owned(),
            fresh,
            churned,
            format!("{:.1}", self.churn_ratio()),
            times(self.fresh_us),
            times(self.churned_us),
            self.batch_requests.to_string(),
        ]
    }
}

impl Report {
    pub(super) fn add(&mut self, request: &str, size: &'static str, costs: &Costs) {
        let row = Row {
            request: request.to_owned(),
            size,
            batch_requests: costs.batch_requests,
            fresh_us: costs.fresh.each_ref().map(|it| median(it)),
            churned_us: costs.churned.each_ref().map(|it| median(it)),
        };
        let at = self
            .rows
            .partition_point(|it| it.worst_ratio() >= row.worst_ratio());
        self.rows.insert(at, row);
    }

    /// Renders a summary and all rows, the worst first.
    pub fn markdown(&self) -> String {
        let mut text = "Server CPU time per request, rkv / Valkey.\n\n".to_owned();
        text += &self.summary("Fresh", MAX_RATIO, |row| row.ratios()[0]);
        text += &self.summary("After churn", MAX_RATIO, |row| row.ratios()[1]);
        text += &self.summary("rkv after churn / fresh", MAX_CHURN_RATIO, Row::churn_ratio);
        for failure in &self.failures {
            let _ = writeln!(text, "- FAILED: {failure}");
        }
        let header = [
            "request",
            "size",
            "fresh",
            "churned",
            "churned / fresh",
            "fresh, µs",
            "churned, µs",
            "batch",
        ];
        let mut rows = vec![header.map(str::to_owned)];
        rows.extend(self.rows.iter().map(Row::fields));
        text + "\n" + &aligned(&rows)
    }

    fn summary(&self, title: &str, limit: f64, ratio: impl Fn(&Row) -> f64) -> String {
        let median = median(&Vec::from_iter(self.rows.iter().map(&ratio)));
        let outliers = self.rows.iter().filter(|row| ratio(row) > limit);
        let mut names = Vec::from_iter(outliers.filter_map(|row| row.request.split(' ').next()));
        let (count, total) = (names.len(), self.rows.len());
        names.sort_unstable();
        names.dedup();
        let colon = if names.is_empty() { "" } else { ": " };
        let names = names.join(", ");
        format!(
            "- {title}: median {median:.2}; {count} of {total} rows above {limit}{colon}{names}\n"
        )
    }
}

fn median(figures: &[f64]) -> f64 {
    spread(figures).map_or(f64::NAN, |it| it.median)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_sorts_by_the_worse_ratio_and_names_outliers() {
        let mut report = Report::default();
        for (request, fresh, churned) in [
            ("GET k", 2.0, 2.0),
            ("LINDEX k 5", 4.0, 40.0),
            ("DEL k", 6.0, 6.0),
        ] {
            let [fresh, churned] = [fresh, churned].map(|rkv| [vec![rkv], vec![2.0]]);
            report.add(
                request,
                "small",
                &Costs {
                    fresh,
                    churned,
                    batch_requests: 1,
                },
            );
        }
        let order = Vec::from_iter(report.rows.iter().map(|row| &row.request));
        assert_eq!(order, ["LINDEX k 5", "DEL k", "GET k"]);
        let text = report.markdown();
        assert!(text.contains("Fresh: median 2.00; 0 of 3 rows above 10\n"));
        assert!(text.contains("After churn: median 3.00; 1 of 3 rows above 10: LINDEX\n"));
    }
}
