//! Routes the commands of any service to its vnodes.

pub(crate) mod call;
pub mod coverage;
pub(crate) mod each;
pub(crate) mod vnode_call;
