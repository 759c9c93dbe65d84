//! The connected clients, as other connections and the node see them.
//!
//! - `client`: the shared state of one client. `ids` numbers the clients.
//! - `mailbox`: messages from other connections.
//! - `blocking_keys`: the keys that a client is blocked on.
//! - `unblock`, `pause`: CLIENT UNBLOCK and CLIENT PAUSE.

pub(crate) mod blocking_keys;
pub(crate) mod client;
pub(crate) mod ids;
pub(crate) mod mailbox;
pub(crate) mod pause;
pub(crate) mod unblock;
