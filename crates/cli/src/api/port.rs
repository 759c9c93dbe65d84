//! Detects when an address is that of the Redis or peer listener instead of the HTTP listener.
//!
//! An inline PING distinguishes them: the Redis listener replies in RESP, the HTTP listener returns
//! an HTTP error, and the peer listener closes the connection without a reply.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::{CONNECT_TIMEOUT, Node};

/// Timeout for connecting, and for the reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A listener that does not speak HTTP.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    Redis,
    /// The peer listener, another program, or a proxy whose node is down.
    Unknown,
}

impl Node {
    /// Returns whether the HTTP listener of an rkv node answers. Does not send the token.
    pub(crate) fn is_http_listener(&self) -> bool {
        let anonymous = Node {
            token: None,
            ..self.clone()
        };
        match anonymous.get_within("/health/live", CONNECT_TIMEOUT) {
            Ok(response) => response.0.contains(r#""live""#),
            Err(failure) => failure.has_reason("unknown_host"),
        }
    }

    /// Returns whether a Redis listener answers.
    pub(crate) fn is_redis_listener(&self) -> bool {
        probe(&self.base) == Some(Listener::Redis)
    }
}

/// Identifies the listener at the URL `base`. Returns `None` if it is an HTTP listener or
/// unreachable.
pub(crate) fn identify(base: &str) -> Option<Listener> {
    // The socket of an exiting process may still accept a connection, and drops it as it closes.
    probe(base).and_then(|_| probe(base))
}

fn probe(base: &str) -> Option<Listener> {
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
    classify(&start[..length])
}

/// Identifies a listener by the first bytes of its reply.
fn classify(greeting: &[u8]) -> Option<Listener> {
    match greeting {
        [b'+' | b'-', ..] => Some(Listener::Redis),
        [b'H', b'T', ..] => None,
        _ => Some(Listener::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Identifies a silent listener that closes as soon as it has accepted `connections`.
    fn identified(connections: usize) -> Option<Listener> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let close = |(mut stream, _): (TcpStream, _)| {
                stream.read_exact(&mut [0; 6]).unwrap();
            };
            (1..connections).for_each(|_| close(listener.accept().unwrap()));
            let last = listener.accept().unwrap();
            drop(listener);
            close(last);
        });
        identify(&base)
    }

    #[test]
    fn exiting_node_is_not_mistaken_for_another_listener() {
        assert_eq!(identified(1), None);
        assert_eq!(identified(2), Some(Listener::Unknown));
    }

    #[test]
    fn write_whose_connection_closes_may_have_been_applied() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Node::plain(&listener.local_addr().unwrap().to_string(), None);
        // It closes the request's connection, and those of both probes.
        std::thread::spawn(move || {
            for stream in listener.incoming().take(3) {
                stream.unwrap().read_exact(&mut [0; 6]).unwrap();
            }
        });
        let failure = node.post("/", &(), Duration::from_secs(60)).unwrap_err();
        assert!(
            failure.message.starts_with("lost the connection") && failure.maybe_applied,
            "{failure:?}"
        );
    }

    #[test]
    fn listeners_are_identified_by_their_first_bytes() {
        assert_eq!(classify(b"+PON"), Some(Listener::Redis));
        assert_eq!(classify(b"-NOA"), Some(Listener::Redis));
        assert_eq!(classify(b"HTTP"), None);
    }
}
