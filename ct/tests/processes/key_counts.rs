//! The key counts of INFO on three nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::damage::operator::retry;
use rkv_ct::processes::Processes;

use super::redis_users::expect;

/// Longer than the maximum age of the cached counts.
const PAUSE: Duration = Duration::from_millis(500);

/// Each round reads INFO only once per node, so a count that the previous call cached never matches.
#[test]
fn first_info_after_a_pause_has_current_key_counts() -> Result<()> {
    let cluster = Processes::start(3, "fjall", "batch")?;
    cluster.join()?;
    let mut writer = cluster.nodes[0].redis()?;
    let mut keys = 0;
    // A round can fail on a host so busy that a member does not reply in time.
    retry(|| {
        keys += 1;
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
        Ok(())
    })?;

    // A member that hangs must not make the counts disappear.
    cluster.nodes[2].pause()?;
    std::thread::sleep(PAUSE);
    let info = writer.call(&["INFO", "keyspace"])?.text();
    let counts = format!("keys={keys},");
    ensure!(info.matches(&counts).count() == 2, "{info}");
    Ok(())
}
