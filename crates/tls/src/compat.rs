//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `TlsFileError`")]
pub type Unusable = crate::TlsFileError;

/// Re-exported by `server`.
pub(crate) mod server_names {
    #[doc(hidden)]
    pub use crate::server::Reload as Look;
}
