//! Tests gossip over real sockets.

mod gossip;
mod gossip_of_many;
