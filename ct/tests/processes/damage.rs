//! A few cases of `rkv-ct damage`.

use anyhow::{Result, ensure};
use rkv_ct::damage::{Mode, run};

#[test]
fn damaged_node_of_three_repairs_itself() -> Result<()> {
    let summary = run(Mode::ThreeNodes, 0..3, 1)?;
    ensure!(summary.is_success(), "{summary}");
    Ok(())
}

#[test]
fn damaged_single_node_is_correct_or_can_be_salvaged() -> Result<()> {
    let summary = run(Mode::OneNode, 0..5, 1)?;
    ensure!(summary.is_success(), "{summary}");
    Ok(())
}
