//! The clocks of a node.

pub(crate) mod majority;
