//! Describes the host that runs the benchmark.

use std::fs::read_to_string;

use serde::Serialize;

/// The host's hardware and kernel, as far as the operating system reports them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Machine {
    /// Number of available hardware threads.
    pub cores: usize,
    /// Total RAM in bytes.
    pub memory_bytes: Option<u64>,
    /// The kernel release.
    pub kernel: Option<String>,
    /// The CPU model.
    pub cpu: Option<String>,
}

impl Machine {
    /// Describes the current host.
    pub(crate) fn detect() -> Machine {
        let read = |path| read_to_string(path).ok();
        let field = |text: &str, name| {
            let mut lines = text.lines();
            let line = lines.find_map(|line| line.strip_prefix(name)?.trim().strip_prefix(':'));
            line.map(|value| value.trim().to_owned())
        };
        let memory = read("/proc/meminfo").and_then(|text| field(&text, "MemTotal"));
        let kib = memory.and_then(|text| text.strip_suffix(" kB")?.parse::<u64>().ok());
        Machine {
            cores: std::thread::available_parallelism().map_or(1, Into::into),
            memory_bytes: kib.map(|kib| kib * 1024),
            kernel: read("/proc/sys/kernel/osrelease").map(|text| text.trim().to_owned()),
            cpu: read("/proc/cpuinfo").and_then(|text| field(&text, "model name")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_current_host() {
        let machine = Machine::detect();
        assert!(machine.cores > 0);
        if cfg!(target_os = "linux") {
            assert!(machine.memory_bytes.is_some_and(|bytes| bytes > 1 << 20));
            assert!(machine.kernel.is_some());
        }
    }
}
