//! Detects when `--node` points to the Redis or peer listener instead of the HTTP listener.
//!
//! An inline PING distinguishes them: the Redis listener replies in RESP, the HTTP listener returns
//! an HTTP error, and the peer listener does not reply before authentication.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Timeout for connecting, and for the reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Describes the listener at the URL `base` for an error message. Returns `None` if it is an HTTP
/// listener or unreachable.
pub(crate) fn describe_listener(base: &str) -> Option<&'static str> {
    let (_, authority) = base.split_once("://")?;
    let authority = authority.split('/').next()?;
    let addresses = authority.to_socket_addrs().ok()?;
    let mut streams =
        addresses.filter_map(|at| TcpStream::connect_timeout(&at, PROBE_TIMEOUT).ok());
    let mut stream = streams.next()?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
    stream.write_all(b"PING\r\n").ok()?;
    let mut start = [0; 4];
    let length = stream.read(&mut start).unwrap_or(0);
    name(&start[..length])
}

/// Identifies a listener by the first bytes of its reply.
fn name(greeting: &[u8]) -> Option<&'static str> {
    match greeting {
        [b'+' | b'-', ..] => Some("a Redis port (`listen.redis`)"),
        [b'H', b'T', ..] => None,
        _ => Some("not an HTTP port, but possibly a peer port (`listen.peer`)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_identified_by_their_first_bytes() {
        assert!(name(b"+PON").unwrap().contains("listen.redis"));
        assert!(name(b"-NOA").unwrap().contains("listen.redis"));
        assert!(name(b"").unwrap().contains("listen.peer"));
        assert_eq!(name(b"HTTP"), None);
    }
}
