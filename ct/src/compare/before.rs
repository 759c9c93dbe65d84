//! Asks two programs of rkv in turns, to see what a change costs: `scripts/compare --before BINARY`.
//!
//! Both run all the while, and the one that is not asked is idle.

use std::path::Path;

use anyhow::{Result, bail};

use super::spread::{Spread, spread};
use super::stage::{self, Tool};
use super::table::{Goal, Line};
use super::{Extent, in_turns, latency, lines, one_node, strong, three_nodes, waited};
use crate::processes::binary;

/// Two measurements of the same program differ by so much.
const GOAL: Goal = Goal::AtLeast(0.97);
/// The same of what something costs.
const MOST_COST: Goal = Goal::AtMost(1.03);

/// Runs one of the cases 1 to 5, 9 and 17 with [`binary`] and with `before`.
pub fn run(case: u8, before: &Path, extent: Extent) -> Result<Vec<Line>> {
    let wants: &[Tool] = match case {
        5 | 9 | 17 => &[],
        _ => &[Tool::Benchmark],
    };
    if let Some(skipped) = stage::missing(case, wants) {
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
        3 => pairs(case, three_nodes::PLAIN, before, extent, |program| {
            three_nodes::plain_rkv(program, extent)
        }),
        4 => pairs(case, three_nodes::MANY_AT_ONCE, before, extent, |program| {
            three_nodes::many_at_once_rkv(program, extent)
        }),
        5 => pairs(case, [waited::FIGURE], before, extent, |program| {
            waited::rkv(program, extent)
        }),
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
        _ => {
            bail!("case {case} cannot be held against a binary before: name 1 to 5, 9 or 17")
        }
    }
}

fn pairs<const N: usize, Round: FnMut() -> Result<[f64; N]>>(
    case: u8,
    figures: [&'static str; N],
    before: &Path,
    extent: Extent,
    start: impl Fn(&Path) -> Result<Round>,
) -> Result<Vec<Line>> {
    let (new, old) = (start(binary())?, start(before)?);
    let pairs = in_turns(extent.rounds, new, old)?;
    let mut figures = figures.map(|what| (what, "the binary before", "/s", GOAL));
    let rates = match case {
        4 => three_nodes::RATES,
        17 => 0,
        _ => N,
    };
    for (_, _, unit, goal) in &mut figures[rates..] {
        (*unit, *goal) = ("us", MOST_COST);
    }
    Ok(lines(case, figures, &pairs))
}

/// Of one case: this side's share of the other's, over all its rates and rounds.
pub fn summary(lines: &[Line]) -> Option<Spread> {
    let ratios = lines.iter().filter_map(|line| match line {
        Line::Measured(measured) if measured.goal == GOAL => Some(measured.ratios()),
        _ => None,
    });
    spread(&ratios.flatten().collect::<Vec<f64>>())
}
