//! A short run of `rkv-ct life`.

use anyhow::{Result, ensure};
use clap::Parser;
use rkv_ct::life::{Options, run};

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: Options,
}

#[test]
fn small_life_finishes_and_keeps_its_writes() -> Result<()> {
    let arguments = "life --nodes 3 --keys 2000 --rate 200 --callers 64 --slow-reads 0.1ms \
        --steady 0.2s --set ring.partitions=8 --set transfers.grace_s=1 join,flush,power";
    let report = run(&CommandLine::try_parse_from(arguments.split(' '))?.options)?;
    ensure!(report.is_data_correct() && report.have_events_finished());
    ensure!(report.succeeded() > 0);
    Ok(())
}
