//! The resident memory of a real node.

use anyhow::{Context, Result};
use rkv_ct::processes::{Processes, eventually};
use rkv_ct::prometheus::sum_of;

#[test]
fn kinds_add_up_to_the_resident_memory() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let share = || -> Result<f64> {
        let (metrics, mut sum) = (cluster.nodes[0].metrics()?, 0.0);
        for kind in ["code", "static_data", "stacks", "heap"] {
            let name = format!("rkv_memory_resident_bytes{{kind=\"{kind}\"}}");
            sum += sum_of(&metrics, &name)?.context(name)?;
        }
        Ok(sum / cluster.nodes[0].resident_bytes()? as f64)
    };
    share()?;
    // A starting node's memory changes between the two readings.
    eventually("the kinds to add up", || {
        share().is_ok_and(|it| (0.95..1.05).contains(&it))
    })
}

#[test]
fn small_budget_on_a_large_host_limits_threads_and_huge_pages() -> Result<()> {
    let settings = [
        ("RKV_NODE__CORES", "128"),
        ("RKV_LIMITS__MEMORY_BUDGET_BYTES", "256MiB"),
    ];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let process = format!("/proc/{}", cluster.nodes[0].pid()?);
    let threads = std::fs::read_dir(format!("{process}/task"))?.count();
    assert!(threads < 100, "{threads} threads");
    let status = std::fs::read_to_string(format!("{process}/status"))?;
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
    Ok(())
}
