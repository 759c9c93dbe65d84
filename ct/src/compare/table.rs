//! Writes the results of all cases as a table.

use std::fmt::Write;

use serde::Serialize;
use serde_json::{Value, json};

use super::spread::spread;

/// A case.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// Its number.
    pub number: u8,
    /// What is compared.
    pub what: &'static str,
}

/// One line of the table.
#[derive(Debug, Clone, PartialEq)]
pub enum Line {
    /// The results of a metric.
    Measured(Measured),
    /// A case that did not run.
    Skipped {
        /// The case number.
        case: u8,
        /// What is missing.
        why: String,
    },
}

/// The results of one metric over all rounds.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Measured {
    /// The case number.
    pub case: u8,
    /// What was measured.
    pub what: String,
    /// The name of the baseline; empty if there is none.
    pub against: String,
    /// The unit of the results.
    pub unit: &'static str,
    /// rkv's result in each round.
    pub rkv: Vec<f64>,
    /// The baseline's result in each round; empty if there is none.
    pub peer: Vec<f64>,
}

impl Measured {
    /// Returns the ratio of rkv's result to the baseline's for each round.
    pub fn ratios(&self) -> Vec<f64> {
        let pairs = self.rkv.iter().zip(&self.peer);
        pairs.map(|(rkv, peer)| rkv / peer).collect()
    }
}

/// Renders the medians as a Markdown table. The last column has the range of the ratios, or of
/// rkv's results if there is no baseline.
pub fn markdown(lines: &[Line]) -> String {
    let mut rows = vec![
        [
            "case",
            "what",
            "rkv",
            "against",
            "peer",
            "ratio",
            "lowest-highest",
        ]
        .map(str::to_owned),
    ];
    rows.extend(lines.iter().map(row));
    aligned(&rows)
}

/// Renders a header and rows as a Markdown table with aligned columns.
pub(super) fn aligned<const N: usize>(rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (width, field) in widths.iter_mut().zip(row) {
            *width = (*width).max(field.chars().count());
        }
    }
    let mut text = String::new();
    for (at, row) in rows.iter().enumerate() {
        let fields = row.iter().zip(widths);
        let fields: Vec<String> = fields
            .map(|(field, width)| format!("{field:<width$}"))
            .collect();
        let _ = writeln!(text, "| {} |", fields.join(" | "));
        if at == 0 {
            let rules = widths.map(|width| "-".repeat(width + 2));
            let _ = writeln!(text, "|{}|", rules.join("|"));
        }
    }
    text
}

fn row(line: &Line) -> [String; 7] {
    let mut row = ["-"; 7].map(str::to_owned);
    let measured = match line {
        Line::Measured(measured) => measured,
        Line::Skipped { case, why } => {
            (row[0], row[1]) = (case.to_string(), format!("skipped: {why}"));
            return row;
        }
    };
    let figure = |value| figure(value, measured.unit);
    (row[0], row[1]) = (measured.case.to_string(), measured.what.clone());
    if let Some(rkv) = spread(&measured.rkv) {
        row[2] = figure(rkv.median);
        row[6] = format!("{} to {}", figure(rkv.lowest), figure(rkv.highest));
    }
    if let Some((peer, ratio)) = spread(&measured.peer).zip(spread(&measured.ratios())) {
        (row[3], row[4]) = (measured.against.clone(), figure(peer.median));
        row[5] = format!("{:.2}", ratio.median);
        row[6] = format!("{:.2}-{:.2}", ratio.lowest, ratio.highest);
    }
    row
}

/// Formats a result with its unit, to three significant digits.
fn figure(value: f64, unit: &str) -> String {
    let (scaled, letter) = match value {
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let decimals = match scaled {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    format!("{scaled:.decimals$}{letter} {unit}")
}

/// Returns all results as JSON.
pub fn document(lines: &[Line]) -> Value {
    let line = |line: &Line| match line {
        Line::Skipped { case, why } => json!({"case": case, "skipped": why}),
        Line::Measured(measured) => {
            let ratio = spread(&measured.ratios());
            json!({
                "case": measured.case,
                "what": measured.what,
                "against": measured.against,
                "unit": measured.unit,
                "rkv": measured.rkv,
                "peer": measured.peer,
                "ratios": measured.ratios(),
                "ratio": ratio,
            })
        }
    };
    lines.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines() -> Vec<Line> {
        vec![
            Line::Measured(Measured {
                case: 1,
                what: "SET".to_owned(),
                against: "redis-server".to_owned(),
                unit: "/s",
                rkv: vec![120_000.0, 90_000.0, 110_000.0],
                peer: vec![100_000.0, 100_000.0, 100_000.0],
            }),
            Line::Measured(Measured {
                case: 6,
                what: "memory".to_owned(),
                against: String::new(),
                unit: "B",
                rkv: vec![300.0, 280.0, 310.0],
                peer: Vec::new(),
            }),
            Line::Skipped {
                case: 5,
                why: "redis-cli is not installed".to_owned(),
            },
        ]
    }

    #[test]
    fn table_shows_ratios_absolute_results_and_skipped_cases() {
        let expected = "\
| case | what                                | rkv     | against      | peer    | ratio | lowest-highest |
|------|-------------------------------------|---------|--------------|---------|-------|----------------|
| 1    | SET                                 | 110k /s | redis-server | 100k /s | 1.10  | 0.90-1.20      |
| 6    | memory                              | 300 B   | -            | -       | -     | 280 B to 310 B |
| 5    | skipped: redis-cli is not installed | -       | -            | -       | -     | -              |
";
        assert_eq!(markdown(&lines()), expected);
    }

    #[test]
    fn figures_have_three_digits() {
        // With fewer digits, 7.6k and 8.4k would both read 8k.
        let figures = [8_420.0, 42_150.0, 113_000.0, 1_345_000.0, 97.26, 0.512];
        let texts = figures.map(|value| figure(value, "/s"));
        assert_eq!(
            texts,
            [
                "8.42k /s", "42.1k /s", "113k /s", "1.34M /s", "97.3 /s", "0.51 /s"
            ]
        );
    }

    #[test]
    fn the_document_has_every_round() {
        let document = document(&lines());
        assert_eq!(document[0]["ratios"], json!([1.2, 0.9, 1.1]));
        assert_eq!(document[0]["ratio"]["lowest"], json!(0.9));
        assert_eq!(
            document[2],
            json!({"case": 5, "skipped": "redis-cli is not installed"})
        );
    }
}
