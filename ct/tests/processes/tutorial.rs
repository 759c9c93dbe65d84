//! Runs the README, and the tutorial's network partition. The smoke tests run its other sections.

use rkv_ct::processes::use_production_timings;
use rkv_ct::tutorial::{PARTITION_SECTION, run};

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-cli")]
fn partition_commands_print_the_documented_output() -> anyhow::Result<()> {
    use_production_timings();
    let sections = ["Start three nodes", "Join them", PARTITION_SECTION];
    run("rel/TUTORIAL.md", |title| sections.contains(&title))
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-cli")]
fn readme_commands_print_the_documented_output() -> anyhow::Result<()> {
    use_production_timings();
    run("README.md", |_| true)
}
