//! TODO: describe this directory.

pub(crate) mod corruption;
pub mod loss;
pub mod loss_file;
pub(crate) mod scrub;
