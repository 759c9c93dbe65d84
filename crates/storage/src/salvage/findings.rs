//! The damage that a salvage has found, and the key ranges that it affects.

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::Version;

/// What is wrong with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Some of its bytes have changed or cannot be read.
    Corrupt,
    /// It ends too early.
    Truncated,
    /// It does not exist.
    Missing,
    /// It records that the running node has lost data.
    RecordedLoss,
}

impl Fault {
    /// Returns the name that reports use.
    pub fn as_str(self) -> &'static str {
        match self {
            Fault::Corrupt => "corrupt",
            Fault::Truncated => "truncated",
            Fault::Missing => "missing",
            Fault::RecordedLoss => "recorded_loss",
        }
    }
}

/// One fault of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The file or directory.
    pub file: PathBuf,
    /// The kind of fault.
    pub fault: Fault,
    /// The location of the fault and its consequence, for operators.
    pub detail: String,
}

/// A key range in which puts and deletes may be lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) keys: Range<Bytes>,
    /// Entries with a higher version were written after the lost ones.
    pub(crate) newest: Version,
}

/// Sorts after all keys.
pub(super) const END: Bytes = Bytes::from_static(b"\xff\xff\xff");

/// The findings of a salvage so far.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) damage: Vec<Damage>,
    pub(crate) stray_files: Vec<PathBuf>,
    pub(crate) gaps: Vec<Gap>,
}

impl Findings {
    pub(crate) fn add_damage(&mut self, file: &Path, fault: Fault, detail: impl Into<String>) {
        self.damage.push(Damage {
            file: file.to_owned(),
            fault,
            detail: detail.into(),
        });
    }

    pub(crate) fn add_gap(&mut self, keys: Range<Bytes>, newest: Version) {
        self.gaps.push(Gap { keys, newest });
    }

    /// Records that writes to unknown keys are lost.
    pub(crate) fn add_total_gap(&mut self, newest: Version) {
        self.gaps.retain(|gap| gap.newest > newest);
        self.add_gap(Bytes::new()..END, newest);
    }

    pub(crate) fn has_gap_at(&self, key: &[u8]) -> bool {
        let mut gaps = self.gaps.iter();
        gaps.any(|gap| gap.keys.start[..] <= *key && *key < gap.keys.end[..])
    }
}
