//! Opens a TCP connection to a host name, trying each of its addresses.
//!
//! A name may have an unreachable IPv6 address and a working IPv4 address. As in Happy Eyeballs,
//! the attempts start in order with a short delay between them, and the first to connect wins.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::resolver::Resolver;

/// The delay before the next address is tried, as recommended by RFC 8305.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to `address`, a host name or IP address with a port.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return TcpStream::connect(address).await;
    }
    first_of(Resolver::shared().resolve(address).await?).await
}

async fn first_of(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    let mut remaining = addresses.into_iter();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = remaining.next() {
            attempts.spawn(TcpStream::connect(address));
        } else if attempts.is_empty() {
            return Err(failure);
        }
        let completed = match remaining.len() {
            0 => attempts.join_next().await,
            _ => timeout(ATTEMPT_DELAY, attempts.join_next())
                .await
                .unwrap_or_default(),
        };
        match completed {
            Some(Ok(Ok(stream))) => return Ok(stream),
            // Keep "connection refused", which is more informative than an unreachable address.
            Some(Ok(Err(error))) if failure.kind() != ErrorKind::ConnectionRefused => {
                failure = error;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn refused_address_falls_through_to_the_next() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listening = listener.local_addr().unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed_address = closed.local_addr().unwrap();
        drop(closed);
        let reached = first_of(vec![closed_address, listening]).await.unwrap();
        assert_eq!(reached.peer_addr().unwrap(), listening);
        let refused = first_of(vec![closed_address, closed_address])
            .await
            .unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        assert!(first_of(Vec::new()).await.is_err());
    }

    /// Simulates dropped packets with a listener whose accept queue is full.
    #[tokio::test]
    async fn unresponsive_address_does_not_block_the_next() {
        let silent = tokio::net::TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(1).unwrap();
        let unresponsive = silent.local_addr().unwrap();
        let mut queued = Vec::new();
        while let Ok(Ok(stream)) = timeout(ATTEMPT_DELAY, TcpStream::connect(unresponsive)).await {
            queued.push(stream);
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listening = listener.local_addr().unwrap();
        // The kernel would keep trying the first address for over a minute.
        let reached = timeout(
            Duration::from_secs(30),
            first_of(vec![unresponsive, listening]),
        )
        .await;
        assert_eq!(reached.unwrap().unwrap().peer_addr().unwrap(), listening);
    }
}
