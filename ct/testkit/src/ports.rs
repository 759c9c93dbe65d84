//! Listeners for the nodes of tests.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Below the ephemeral ports of Linux and macOS, and above those of the process tests.
const PORTS: Range<u16> = 30_000..32_768;

/// Returns a non-blocking loopback listener whose port is also free for UDP, which gossip binds
/// later. With port 0, the kernel could give that UDP port to another socket.
///
/// # Panics
///
/// If no port is free.
pub fn peer_listener() -> TcpListener {
    // Concurrent processes start at different ports, so that none reaches a node of another
    // through the address of its own stopped node.
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let first = std::process::id() as usize * 64;
    let bind = |_| {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + ((first + step) % PORTS.len()) as u16;
        let listener = TcpListener::bind(("127.0.0.1", port)).ok()?;
        UdpSocket::bind(("127.0.0.1", port)).ok()?;
        listener.set_nonblocking(true).ok()?;
        Some(listener)
    };
    PORTS.into_iter().find_map(bind).expect("no port is free")
}
