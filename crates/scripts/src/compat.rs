//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::Aborted as Ended;

/// Re-exported by `scripts`.
pub(crate) mod scripts_names {
    #[doc(hidden)]
    pub use crate::scripts::Aborted as Ended;
}
