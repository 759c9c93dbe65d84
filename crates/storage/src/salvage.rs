//! Reads whatever is left of a damaged store, without changing its directory.
//!
//! ```text
//! tables, blob files --merge--+
//!                             +--> a scratch tree: the newest readable version of each entry
//! WAL segments ------replay---+    and the gaps: the key ranges of all that was unreadable
//! ```
//!
//! **Invariant:** an entry that may be outdated is suspect, and an entry that may be missing is in
//! a gap or marked as lost.
//!
//! - `findings`: the damage and the gaps.
//! - `recovered`: the scratch tree, and the reads that tell what is suspect.
//! - `sources`: chooses the readers for a directory.
//! - `tree`, `manifest`, `table`, `blobs`: read the files of layout 2.
//! - `copy`: reads the other engines from a temporary copy.
//! - `file`: reads files with bad sectors.

#[cfg(feature = "fjall")]
mod blobs;
#[cfg(feature = "fjall")]
mod copy;
pub(crate) mod file;
mod findings;
#[cfg(feature = "fjall")]
mod manifest;
mod recovered;
#[cfg(feature = "fjall")]
mod sources;
#[cfg(feature = "fjall")]
mod table;
#[cfg(feature = "fjall")]
mod tree;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::engines::custom::CustomBackend;
use crate::error::Error;

#[cfg(feature = "fjall")]
pub(crate) use findings::Findings;
pub use findings::{Damage, Fault};
pub use recovered::{Entry, Recovered, Version};
#[cfg(feature = "fjall")]
pub(crate) use recovered::{Loader, UNVERIFIED};

/// The result of [`read`].
pub struct Salvage {
    /// The readable entries.
    pub entries: Arc<Recovered>,
    /// The damaged files.
    pub damage: Vec<Damage>,
    /// Files that do not belong to the store, and were ignored.
    pub stray_files: Vec<PathBuf>,
}

/// Reads the store in `dir`, which no process may be writing. `scratch` is an empty directory with
/// room for the store's live data, and for a copy of `dir` unless that has layout 2.
#[cfg(feature = "fjall")]
pub fn read(dir: &Path, scratch: &Path, custom: Option<&CustomBackend>) -> Result<Salvage, Error> {
    // The entries are mostly read in order, and a salvage can have several stores open.
    let limits = crate::memory_limits::MemoryLimits {
        block_cache_bytes: 16 << 20,
        ..Default::default()
    };
    let tree = crate::engines::lsm::Lsm::create(&scratch.join("entries"), limits)?;
    let mut loader = Loader::new(Box::new(crate::layers::checksum::Checksummed::new(tree)));
    let mut findings = Findings::default();
    sources::read(dir, scratch, custom, &mut loader, &mut findings)?;
    Ok(Salvage {
        entries: Arc::new(loader.finish(findings.gaps)?),
        damage: findings.damage,
        stray_files: findings.stray_files,
    })
}

/// Fails, because the scratch tree needs the Cargo feature `fjall`.
#[cfg(not(feature = "fjall"))]
pub fn read(dir: &Path, _: &Path, _: Option<&CustomBackend>) -> Result<Salvage, Error> {
    Err(crate::error::dir_error(
        dir,
        "this program was built without the feature `fjall`, which a salvage needs",
    ))
}
