//! Case 27: the 99th percentile of latency at half of the saturating load, in standalone mode on
//! disk, against Valkey with every write synced.
//!
//! Valkey is measured twice: at half of its own throughput, and at the rate that rkv gets.

use std::time::Duration;

use anyhow::Result;

use super::on_disk::{Row, System};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};

pub(super) fn at_half_load(case: u8, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Valkey.missing(case) {
        return Ok(skipped);
    }
    let (nodes, peers) = (servers::standalone(1, &[])?, Peer::Valkey.start(true, 0)?);
    let (rkv, valkey) = (
        System::standalone(&nodes)?,
        System::of_peer("Valkey", &peers),
    );
    rkv.fill()?;
    valkey.fill()?;
    let duration = Duration::from_secs(size.of(10, 2) as u64);
    let mut all = Vec::new();
    for name in ["GET, 50 clients", "SET, 50 clients"] {
        let row = Row::named(name)?;
        let half_rate = |system: &System<'_>| {
            system
                .measure(&row, duration / 2)
                .map(|[rate, _]| rate / 2.0)
        };
        let (rkv_rate, valkey_rate) = (half_rate(&rkv)?, half_rate(&valkey)?);
        let pairs = in_turns(
            size.rounds,
            || {
                let p99 = rkv.p99_ms(&row, rkv_rate, duration)?;
                Ok([rkv_rate, p99, p99])
            },
            || {
                let p99 = |rate| valkey.p99_ms(&row, rate, duration);
                Ok([valkey_rate, p99(valkey_rate)?, p99(rkv_rate)?])
            },
        )?;
        let (rate, p99) = (
            format!("{name}: half load"),
            format!("{name}: p99 (goal 3)"),
        );
        let figures = [
            (&*rate, "Valkey", "/s"),
            (&p99, "Valkey", "ms"),
            (&p99, "Valkey at rkv's rate", "ms"),
        ];
        all.extend(lines(case, figures, &pairs));
    }
    Ok(all)
}
