//! Finds out which of a node's listeners `--node` leads to, when it is not the HTTP listener.
//!
//! A node has three ports, and `--node` means one of them. An inline PING tells them apart: Redis answers it, HTTP complains
//! about it, and peers speak only to who proves the cluster's secret.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// How long each step may take.
const WITHIN: Duration = Duration::from_secs(1);

/// What is at `base`, a URL, if it is no HTTP listener; for who is told to give another port.
pub(crate) fn found_at(base: &str) -> Option<&'static str> {
    let (_, place) = base.split_once("://")?;
    let place = place.split('/').next()?;
    let addresses = place.to_socket_addrs().ok()?;
    let mut streams = addresses.filter_map(|at| TcpStream::connect_timeout(&at, WITHIN).ok());
    let mut stream = streams.next()?;
    stream.set_read_timeout(Some(WITHIN)).ok()?;
    stream.write_all(b"PING\r\n").ok()?;
    let mut start = [0; 4];
    let length = stream.read(&mut start).unwrap_or(0);
    name(&start[..length])
}

/// By the first bytes of the answer.
fn name(answer: &[u8]) -> Option<&'static str> {
    match answer {
        [b'+' | b'-', ..] => Some("a Redis port (`listen.redis`)"),
        [b'H', b'T', ..] => None,
        _ => Some("no HTTP port, perhaps a node's port for its peers (`listen.peer`)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: who gives the port of Redis reads "http parse fail", and looks for a fault in the node.
    #[test]
    fn the_first_bytes_tell_the_listeners_apart() {
        assert!(name(b"+PON").unwrap().contains("listen.redis"));
        assert!(name(b"-NOA").unwrap().contains("listen.redis"));
        assert!(name(b"").unwrap().contains("listen.peer"));
        assert_eq!(name(b"HTTP"), None);
    }
}
