//! The transport between nodes, and between Rust clients and nodes. `rkv-messages` defines the
//! messages and their encoding.
//!
//! **Invariant:** messages to one node on one lane arrive in order, each at most once. A message is
//! reported as undelivered only if it is known not to have been sent. A malformed frame closes its
//! connection and never stops the node.
//!
//! In reading order:
//!
//! - [`handshake`]: mutual authentication; [`login`]: its variant for ACL users
//! - `listener_logins`, on any listener: `login_throttle` limits guesses, and `secret_usage`
//!   records who uses each secret
//! - [`encryption`]: encryption of the connection after the handshake
//! - [`transport`]: the interface between a node and its transport; `connect_error`: why a
//!   connection failed
//! - [`tcp`]: the TCP transport
//! - [`hang_up`]: whether the sender of buffered input has disconnected, on any listener
//! - `resolver`: the addresses of host names; `bind`: sockets for both IP versions
//! - `client_sockets`: the limit on the sockets of clients, on any listener
//! - [`local`]: connections of clients in the node's own process
//! - [`faults`]: fault injection on links

#[doc(hidden)]
pub mod bind;
#[doc(hidden)]
pub mod client_sockets;
mod compat;
mod connect_error;
pub mod encryption;
pub mod faults;
pub mod handshake;
pub mod hang_up;
#[doc(hidden)]
pub mod listener_logins;
pub mod local;
pub mod login;
#[doc(hidden)]
pub mod login_throttle;
#[doc(hidden)]
pub mod resolver;
#[doc(hidden)]
pub mod secret_usage;
pub mod tcp;
pub mod transport;

pub use compat::*;
pub use faults::{FaultSwitch, Faults};
pub use handshake::{Identity, PeerInfo, Secrets};
#[doc(no_inline)]
pub use rkv_messages::{Envelope, Lane, MAX_BODY, MAX_HEADER, Message};
pub use transport::{Handler, Peer};
