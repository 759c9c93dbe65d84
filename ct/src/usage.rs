//! Reads the CPU time and disk use of a process from Linux.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::ClockId;
use nix::unistd::Pid;

/// A process counts as idle while it uses less than this share of a core.
const IDLE_SHARE: f64 = 0.05;

/// Returns the CPU time that a process and its finished children have used. Only the children's
/// part is rounded to ticks.
pub fn processor_seconds(process: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The process name may contain any character. It is followed by the state, ten numbers, and the
    // user and kernel times in ticks, of the process and then of its children.
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let ticks = fields.split(' ').skip(13).take(2);
    let ticks: Vec<f64> = ticks.map(str::parse).collect::<Result<_, _>>()?;
    // Linux reports ticks of 1/100 s regardless of its timer frequency.
    Ok(cpu_clock_seconds(process)? + ticks.iter().sum::<f64>() / 100.0)
}

/// Returns the bytes that a process has caused to be written to disk, in whole pages.
pub(crate) fn written_bytes(process: u32) -> Result<u64> {
    let io = std::fs::read_to_string(format!("/proc/{process}/io"))?;
    let bytes = io
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes
        .context("the kernel does not count disk writes")?
        .parse()?)
}

/// Returns the allocated size of a directory. Skips files that are deleted meanwhile.
pub(crate) fn directory_bytes(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    });
    bytes.sum()
}

fn cpu_clock_seconds(process: u32) -> Result<f64> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(i32::try_from(process)?))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// Returns the CPU time of a process once it has been idle for `interval`, or after 100 intervals.
/// The clock lags behind a running thread, and a server may do some work after its reply.
pub(crate) fn settled_processor_seconds(process: u32, interval: Duration) -> Result<f64> {
    seconds_when_idle(process, interval, 100)?.map_or_else(|| cpu_clock_seconds(process), Ok)
}

/// Waits until a process has finished its background work. Fails after half an hour.
pub(crate) fn wait_until_idle(process: u32) -> Result<()> {
    let seconds = seconds_when_idle(process, Duration::from_millis(500), 3_600)?;
    seconds.map(drop).context("the server did not become idle")
}

/// Returns the CPU time at the end of the first idle interval, or `None` if there is none.
fn seconds_when_idle(
    process: u32,
    interval: Duration,
    max_intervals: usize,
) -> Result<Option<f64>> {
    for _ in 0..max_intervals {
        let before = cpu_clock_seconds(process)?;
        std::thread::sleep(interval);
        let after = cpu_clock_seconds(process)?;
        if after - before < IDLE_SHARE * interval.as_secs_f64() {
            return Ok(Some(after));
        }
    }
    Ok(None)
}
