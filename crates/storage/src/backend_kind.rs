//! The names of the built-in storage engines.

use std::fmt;
use std::str::FromStr;

/// The available storage engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BackendKind {
    /// In memory; all data is lost when the process exits.
    Memory,
    /// sled 0.34.
    Sled,
    /// fjall 3, the durable default.
    Fjall,
}

impl BackendKind {
    /// All engines.
    pub const ALL: [BackendKind; 3] = [BackendKind::Memory, BackendKind::Sled, BackendKind::Fjall];

    /// Returns whether this program was built with the engine's Cargo feature.
    pub fn is_built(self) -> bool {
        match self {
            BackendKind::Memory => true,
            BackendKind::Sled => cfg!(feature = "sled"),
            BackendKind::Fjall => cfg!(feature = "fjall"),
        }
    }

    /// Returns the name used in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            BackendKind::Memory => "memory",
            BackendKind::Sled => "sled",
            BackendKind::Fjall => "fjall",
        }
    }
}

impl fmt::Display for BackendKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for an unknown backend name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("storage.backend must be `memory`, `sled` or `fjall`, not `{0}`")]
pub struct NotABackend(pub String);

impl FromStr for BackendKind {
    type Err = NotABackend;
    fn from_str(name: &str) -> Result<BackendKind, NotABackend> {
        let mut all = BackendKind::ALL.into_iter();
        all.find(|kind| kind.as_str() == name)
            .ok_or_else(|| NotABackend(name.to_owned()))
    }
}
