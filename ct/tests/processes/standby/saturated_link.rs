//! The lags that both sites report while the primary writes faster than the link can carry.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, eventually, set_all};

use super::two_sites::start_site;
use super::verify::metric;
use super::{call, expect};

const LINK_BYTES_PER_S: u32 = 300_000;
const VALUE_BYTES: usize = 100_000;
/// The size of the first write, which takes the link eight seconds.
const BURST_VALUES: usize = 24;
/// The pause between the later values, which exceed the link's capacity by a third.
const INTERVAL: Duration = Duration::from_millis(250);
const DURATION: Duration = Duration::from_secs(14);
/// A metric is measured every two seconds, and that takes longer on a busy host.
const MAX_METRIC_AGE_S: f64 = 5.0;
const RAFT: &str = "1";

fn reported_lag_s(node: &Node) -> Option<f64> {
    metric(node, "rkv_standby_lag_seconds{keyspace=\"strong\"")
}

#[test]
fn neither_site_reports_less_than_the_true_lag() -> Result<()> {
    let mut firewalls = Vec::new();
    let mut start = || start_site(1, &[], &mut firewalls);
    let sites = [start()?, start()?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    expect(primary, RAFT, &["SET", "writes", "0"], "OK")?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    eventually("the metrics", || {
        reported_lag_s(primary)
            .and(reported_lag_s(standby))
            .is_some()
    })?;
    firewalls[0].limit_other_site(LINK_BYTES_PER_S);

    let (value, mut redis) = ("v".repeat(VALUE_BYTES), primary.database(1)?);
    set_all(
        &mut redis,
        (0..BURST_VALUES).map(|key| (key.to_string(), value.clone())),
    )?;
    let (started, mut acknowledged, mut max_lag_s) = (Instant::now(), Vec::new(), 0.0);
    while started.elapsed() < DURATION {
        ensure!(redis.call(&["SET", "value", &value])?.text() == "OK");
        redis.call(&["INCR", "writes"])?;
        acknowledged.push(Instant::now());
        // The standby still lacks a write after both have reported, so it has lacked it throughout.
        let requested = Instant::now();
        let reported = [primary, standby].map(reported_lag_s);
        let applied: usize = call(standby, RAFT, &["GET", "writes"])?.parse()?;
        let missing_since = acknowledged.get(applied).unwrap_or(&requested);
        let lag_s = requested.duration_since(*missing_since).as_secs_f64();
        for reported_s in reported {
            ensure!(
                reported_s.context("no metric")? + MAX_METRIC_AGE_S >= lag_s,
                "the primary and the standby report {reported:?} at a lag of {lag_s:.1} s"
            );
        }
        max_lag_s = lag_s.max(max_lag_s);
        thread::sleep(INTERVAL);
    }
    ensure!(max_lag_s > MAX_METRIC_AGE_S, "the link was not saturated");
    Ok(())
}
