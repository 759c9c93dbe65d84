//! Describes the current problems of a store for operators.

/// A kind of problem. A store has at most one problem of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProblemKind {
    /// The disk has no space for more values.
    DiskFull,
    /// The engine has failed and is being reopened.
    DiskFailing,
    /// Writes take longer than a second, or a read takes several.
    DiskSlow,
    /// The `memory` backend has reached its limit.
    MemoryFull,
}

impl ProblemKind {
    /// All kinds.
    pub const ALL: [ProblemKind; 4] = [
        ProblemKind::DiskFull,
        ProblemKind::DiskFailing,
        ProblemKind::DiskSlow,
        ProblemKind::MemoryFull,
    ];

    /// Returns the message to report when the problem is resolved.
    pub fn over(self) -> &'static str {
        match self {
            ProblemKind::DiskFull => "the disk has space again; accepting writes",
            ProblemKind::DiskFailing => "storage has recovered",
            ProblemKind::DiskSlow => "the disk is no longer slow",
            ProblemKind::MemoryFull => "memory is below its limit again; accepting writes",
        }
    }

    /// Returns the remedy for the operator.
    pub fn remedy(self) -> &'static str {
        match self {
            ProblemKind::DiskFull => {
                "free some space on the disk of node.data_dir, or delete keys: writes resume automatically"
            }
            ProblemKind::DiskFailing => {
                "check the disk of node.data_dir and the system log: the node retries automatically"
            }
            ProblemKind::DiskSlow => {
                "check for other load on the disk of node.data_dir, or reduce the request rate: requests continue at the disk's speed"
            }
            ProblemKind::MemoryFull => {
                "delete keys, raise limits.memory_bytes, or add nodes: writes resume automatically"
            }
        }
    }
}

/// A current problem of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// A short description, such as "the disk is full: 12 MiB of 20 GiB are free".
    pub what: String,
}

impl Problem {
    /// Describes a disk with only `free` of `total` bytes left, too few to accept puts.
    pub(crate) fn disk_full(free: u64, total: u64) -> Problem {
        Problem {
            kind: ProblemKind::DiskFull,
            what: format!(
                "the disk is full: {} of {} are free",
                size(free),
                size(total)
            ),
        }
    }

    /// Describes an engine failure with the reason `cause`.
    pub(crate) fn disk_failing(cause: &str) -> Problem {
        Problem {
            kind: ProblemKind::DiskFailing,
            what: format!("the storage failed and is being reopened: {cause}"),
        }
    }
}

/// Formats a byte count for humans.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} bytes");
    }
    let mut scaled = bytes as f64 / 1024.0;
    let mut unit = 0;
    while scaled >= 1024.0 && unit + 1 < UNITS.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    match scaled < 10.0 && scaled.fract() >= 0.05 {
        true => format!("{scaled:.1} {}", UNITS[unit]),
        false => format!("{scaled:.0} {}", UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_binary_units() {
        let sizes = [
            (0, "0 bytes"),
            (1 << 10, "1 KiB"),
            (12 << 20, "12 MiB"),
            (3 << 29, "1.5 GiB"),
            (5 << 50, "5120 TiB"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }
}
