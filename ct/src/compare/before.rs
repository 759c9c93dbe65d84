//! Compares two rkv binaries, to measure the cost of a change: `scripts/compare --before BINARY`.
//!
//! Both run throughout; the one that is not being measured is idle.

use std::path::Path;

use anyhow::{Result, bail};

use super::servers::{self, Tool};
use super::spread::{Spread, spread};
use super::table::Line;
use super::{
    RunSize, in_turns, latency, lines, one_node, quorum_types, replicated_write, strong,
    three_nodes,
};
use crate::processes::binary;

/// Runs one of the cases 1, 2, 4, 5, 9, 17 and 36 with [`binary`] and with `before`.
pub fn run(case: u8, before: &Path, extent: RunSize) -> Result<Vec<Line>> {
    let wants: &[Tool] = match case {
        5 | 9 | 17 | 36 => &[],
        _ => &[Tool::Benchmark],
    };
    if let Some(skipped) = servers::missing(case, wants) {
        return Ok(skipped);
    }
    let storage = match case {
        1 => one_node::IN_MEMORY,
        _ => one_node::DURABLE,
    };
    match case {
        1 | 2 => pairs(case, one_node::FIGURES, before, extent, |program| {
            one_node::rkv(program, storage, extent)
        }),
        4 => pairs(case, three_nodes::MANY_AT_ONCE, before, extent, |program| {
            three_nodes::many_at_once_rkv(program, extent)
        }),
        5 => pairs(
            case,
            [replicated_write::FIGURE],
            before,
            extent,
            |program| replicated_write::rkv(program, extent),
        ),
        9 => pairs(
            case,
            strong::ROUND.map(|it| it.0),
            before,
            extent,
            |program| strong::rkv(program, extent),
        ),
        17 => pairs(case, latency::FIGURES, before, extent, |program| {
            latency::rkv(program, extent)
        }),
        36 => quorum_types::against_binary(case, before, extent),
        _ => {
            bail!("case {case} does not support --before: choose 1, 2, 4, 5, 9, 17 or 36")
        }
    }
}

fn pairs<const N: usize, Round: FnMut() -> Result<[f64; N]>>(
    case: u8,
    figures: [&'static str; N],
    before: &Path,
    extent: RunSize,
    start: impl Fn(&Path) -> Result<Round>,
) -> Result<Vec<Line>> {
    let (new, old) = (start(binary())?, start(before)?);
    let pairs = in_turns(extent.rounds, new, old)?;
    let mut figures = figures.map(|what| (what, "the binary before", "/s"));
    let rates = match case {
        4 => three_nodes::RATES,
        17 => 0,
        _ => N,
    };
    for (_, _, unit) in &mut figures[rates..] {
        *unit = "us";
    }
    Ok(lines(case, figures, &pairs))
}

/// Returns the ratio of new to old throughput over all rates and rounds of one case.
pub fn summary(lines: &[Line]) -> Option<Spread> {
    let ratios = lines.iter().filter_map(|line| match line {
        Line::Measured(measured) if measured.unit == "/s" => Some(measured.ratios()),
        _ => None,
    });
    spread(&ratios.flatten().collect::<Vec<f64>>())
}
