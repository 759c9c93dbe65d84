//! TODO: describe this directory.

pub mod ballast;
pub(crate) mod headroom;
pub(crate) mod marker;
pub(crate) mod page_cache;
pub mod set_aside;
pub(crate) mod strays;
pub(crate) mod watch;
