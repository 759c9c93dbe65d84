//! Runs the tutorial's section on the ring. The smoke tests run the others.

use rkv_ct::processes::run_alone;
use rkv_ct::tutorial::{RING_SECTION, run};

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-cli")]
fn ring_commands_print_the_documented_output() -> anyhow::Result<()> {
    run_alone();
    run(|title| ["Start three nodes", "Join them", RING_SECTION].contains(&title))
}
