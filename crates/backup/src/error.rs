//! The errors of this crate.

/// The failure of an operation on a backup. Objects are named by their full URL or path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The object store failed or rejected a request.
    #[error("failed to {operation} {object}: {cause}")]
    Store {
        /// A verb.
        operation: &'static str,
        /// The object or prefix.
        object: String,
        /// The store's error.
        cause: String,
    },
    /// An object does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// An object fails its checksum, or cannot be decoded.
    #[error("{0} is corrupt: {1}")]
    Corrupt(String, String),
    /// An object has a later format.
    #[error("{0} was written by a newer version of rkv: use that version or a later one")]
    TooNew(String),
    /// A conditional write found another version of the object.
    #[error("{0} was changed by another writer")]
    Conflict(String),
    /// The operation is not possible with this backup.
    #[error("{0}")]
    Refused(String),
}

impl BackupError {
    /// Returns whether an object is missing or corrupt, so that a retry cannot succeed.
    pub fn is_damage(&self) -> bool {
        matches!(self, BackupError::Missing(_) | BackupError::Corrupt(..))
    }
}

pub(crate) type Result<T> = std::result::Result<T, BackupError>;
