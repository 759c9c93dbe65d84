//! The key counts of INFO on three nodes.

use std::time::Duration;

use anyhow::{Result, ensure};

use rkv_ct::processes::{Processes, use_production_timings};

use super::redis_users::expect;

/// Longer than the maximum age of the cached counts.
const PAUSE: Duration = Duration::from_millis(500);

/// Each round reads INFO only once per node, so a count that the previous call cached never matches.
#[test]
fn first_info_after_a_pause_has_current_key_counts() -> Result<()> {
    use_production_timings();
    let cluster = Processes::cluster(3, "fjall")?;
    let mut writer = cluster.nodes[0].redis()?;
    for keys in 1..=2 {
        for database in ["0", "1"] {
            expect(&mut writer, &format!("SELECT {database}"), "OK")?;
            for key in 0..keys {
                expect(&mut writer, &format!("SET k{key} v EX 1000"), "OK")?;
            }
        }
        std::thread::sleep(PAUSE);
        let mut replies = Vec::new();
        for node in &cluster.nodes {
            replies.push(node.redis()?.call(&["INFO", "keyspace"])?.text());
        }
        let counts = format!("keys={keys},expires={keys}");
        let is_current = |info: &String| info.matches(&counts).count() == 2;
        ensure!(replies.iter().all(is_current), "not {counts}: {replies:?}");
    }

    // A member that hangs must not make the counts disappear.
    cluster.nodes[2].pause()?;
    std::thread::sleep(PAUSE);
    let info = writer.call(&["INFO", "keyspace"])?.text();
    ensure!(info.matches("keys=2,").count() == 2, "{info}");
    Ok(())
}
