//! Carries results back to a connection, and sends them as replies in request order.
//!
//! ```text
//! operation -> inbox -> queue -> output -> socket
//! ```

pub(crate) mod inbox;
pub(crate) mod output;
pub(crate) mod queue;
