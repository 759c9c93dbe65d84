//! `rkv-ct soak`: looks for leaks under a long, steady load.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use rkv_ct::soak::Soak;

#[derive(Args)]
pub(crate) struct Options {
    /// Duration of the load; growth is judged from 30 minutes on
    #[arg(long, default_value_t = 120.0)]
    minutes: f64,
    /// Requests per second
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// A setting of all nodes; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

pub(crate) fn run(options: Options) -> Result<()> {
    let soak = Soak {
        duration: Duration::try_from_secs_f64(options.minutes * 60.0)
            .context("invalid --minutes")?,
        rate: options.rate,
        settings: options.settings,
    };
    soak.run()
}
