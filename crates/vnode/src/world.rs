//! What the framework needs from its surroundings: two clocks and a way to send messages.
//!
//! A program brings sockets and the system's clocks, a simulator its own, so both run the same code. Nothing here blocks.

use rkv_messages::message::Message;
use rkv_ring::NodeName;

/// The world as one node sees it.
pub trait World: Send + Sync + 'static {
    /// Milliseconds since some fixed moment; never goes back. All deadlines are in this time.
    fn now_ms(&self) -> u64;

    /// The same time in microseconds: what durations are measured by. Nothing is decided by it but how much of its time a
    /// node gives to moves.
    fn now_us(&self) -> u64 {
        self.now_ms().saturating_mul(1_000)
    }

    /// Unix time in milliseconds; may jump. Only stamps and expiries look at it.
    fn wall_ms(&self) -> u64;

    /// Sends `message`, stamped with this node's clock. Never blocks, and nothing is promised: it arrives once, late,
    /// twice or never. Messages to one node on one lane are sent in the order of the calls.
    fn send(&self, to: &NodeName, message: Message);
}
