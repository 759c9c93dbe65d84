//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `reply_parser`")]
pub mod answer {
    pub use crate::reply_parser::*;
}

#[doc(hidden)]
#[deprecated(note = "use `rkv_options`")]
pub mod own {
    pub use crate::rkv_options::*;
}

#[doc(hidden)]
#[deprecated(note = "use `unsupported`")]
pub mod refusals {
    pub use crate::unsupported::*;
}

/// Re-exported by `frame`.
pub(crate) mod frame_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_PEEKED_ARGS`")]
    pub const PEEKED_ARGS: usize = crate::frame::MAX_PEEKED_ARGS;
}

/// Re-exported by `unsupported`.
pub(crate) mod unsupported_names {
    #[doc(hidden)]
    #[deprecated(note = "use `UnsupportedCommand`")]
    pub type Refused = crate::unsupported::UnsupportedCommand;
}
