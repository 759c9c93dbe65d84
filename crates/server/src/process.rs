//! Resource limits and usage of this process, mostly read from `/proc`.

mod cgroup;
mod resident;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rkv_storage::file_budget::FileBudget;

#[doc(hidden)]
pub use self::resident::ResidentMemory;

static DROPPED_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// Counts a log line that was dropped because stderr did not accept it.
pub fn count_dropped_log_line() {
    DROPPED_LOG_LINES.fetch_add(1, Ordering::Relaxed);
}

/// Returns the number of log lines that this process has dropped.
pub fn dropped_log_lines() -> u64 {
    DROPPED_LOG_LINES.load(Ordering::Relaxed)
}

/// Raises the open file limit to its hard maximum. Logs a warning if that does not suffice for
/// `connections` clients.
pub fn raise_open_files(connections: u64) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return;
    };
    let granted = match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(_) => soft,
    };
    let admitted = FileBudget::current().client_sockets;
    rkv_wire::client_sockets::set_limit(admitted);
    let needed = FileBudget::limit_for(connections);
    if granted < needed {
        tracing::warn!(
            target: "rkv_node::process",
            "limits.connections = {connections} exceeds the {admitted} clients that the open file \
             limit of {granted} allows; further clients are rejected; raise that limit to {needed} \
             (ulimit -n, LimitNOFILE=) or lower limits.connections"
        );
    }
}

/// Stops Linux from giving this process further transparent huge pages. Logs a warning on failure.
#[doc(hidden)]
pub fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::warn!(
            target: "rkv_node::process",
            "failed to disable transparent huge pages: {error}; the node may exceed its memory \
             budget; lower node.cores"
        );
    }
}

/// Returns the resident set size in bytes.
pub fn resident_bytes() -> Option<u64> {
    let kib: u64 = status("VmRSS:")?.strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// Returns the available and total bytes of the file system that contains `folder`.
pub fn disk_space(folder: &Path) -> Option<(u64, u64)> {
    let disk = nix::sys::statvfs::statvfs(folder).ok()?;
    let block = disk.fragment_size();
    Some((disk.blocks_available() * block, disk.blocks() * block))
}

/// Returns three quarters of [`machine_bytes`].
pub fn memory_share() -> Option<u64> {
    machine_bytes().map(|bytes| bytes / 4 * 3)
}

/// Returns the host's memory in bytes, or the limit of this process's cgroup if that is lower.
pub fn machine_bytes() -> Option<u64> {
    let machine = std::fs::read_to_string("/proc/meminfo").ok();
    let machine = machine.and_then(|text| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix("MemTotal:"))?;
        let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
        Some(kib * 1024)
    });
    let membership = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = crate::process::cgroup::memory_limit(Path::new("/sys/fs/cgroup"), &membership);
    machine.into_iter().chain(cgroup).min()
}

/// Returns the number of threads.
pub fn threads() -> Option<u64> {
    status("Threads:")?.parse().ok()
}

/// Returns the number of open file descriptors.
pub fn open_files() -> Option<u64> {
    let files = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    // The listing includes the descriptor that reads it.
    Some(files.saturating_sub(1))
}

/// Returns the soft limit on open file descriptors.
pub fn most_files() -> Option<u64> {
    getrlimit(Resource::RLIMIT_NOFILE)
        .ok()
        .map(|(soft, _)| soft)
}

/// Returns the user and system CPU time in seconds.
pub fn cpu_seconds() -> Option<(f64, f64)> {
    const TICKS_PER_S: f64 = 100.0;
    let text = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program name in parentheses, which may contain spaces.
    let mut fields = text.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut seconds = || Some(fields.next()?.parse::<f64>().ok()? / TICKS_PER_S);
    Some((seconds()?, seconds()?))
}

fn status(field: &str) -> Option<String> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn all_process_statistics_are_available() {
        assert!(resident_bytes().unwrap() > 1 << 20);
        assert!(memory_share().unwrap() > resident_bytes().unwrap());
        assert!(threads().unwrap() >= 1);
        assert!((3..most_files().unwrap()).contains(&open_files().unwrap()));
        assert!(cpu_seconds().is_some());
    }
}
