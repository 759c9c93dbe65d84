//! The byte streams that a connection runs on.
//!
//! - `socket`: their interface, and plaintext sockets.
//! - `tls`: TLS sockets.
//! - `pipe`: the stream of a Rust client's tunnel.
//! - `slow_clients`: the minimum transfer rate.
//! - `address`: the syntax of advertised addresses.

pub(crate) mod address;
pub(crate) mod pipe;
pub(crate) mod slow_clients;
pub(crate) mod socket;
pub(crate) mod tls;
