//! Runs the tutorial, except for the section that waits for failure detection.

use rkv_ct::tutorial::{PARTITION_SECTION, run};

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-cli")]
fn tutorial_commands_print_the_documented_output() -> anyhow::Result<()> {
    run("rel/TUTORIAL.md", |title| title != PARTITION_SECTION)
}
