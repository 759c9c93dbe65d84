//! Lets a node gossip over both IPv4 and IPv6.
//!
//! An IPv4 socket cannot send to an IPv6 address, nor the reverse. A second socket therefore
//! contacts nodes of the other family, and they reply to its source address.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rkv_wire::bind::canonical;
use tokio::net::UdpSocket;

pub(super) struct Sockets {
    /// The socket at the node's listen address.
    primary: UdpSocket,
    /// The socket for the other family. `None` if the host lacks that family or `primary` is
    /// dual-stack.
    other: Option<UdpSocket>,
}

impl Sockets {
    /// Adds the second socket. It binds to loopback if `primary` does, so that a loopback-only node
    /// stays local.
    pub(super) async fn beside(primary: UdpSocket) -> Sockets {
        let ip = primary.local_addr().map(|address| address.ip());
        let beside = match ip {
            Ok(IpAddr::V4(ip)) if ip.is_loopback() => Some(IpAddr::V6(Ipv6Addr::LOCALHOST)),
            Ok(IpAddr::V4(_)) => Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)),
            Ok(IpAddr::V6(ip)) if ip.is_loopback() => Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            Ok(IpAddr::V6(ip)) if !ip.is_unspecified() => Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            _ => None,
        };
        let other = match beside {
            Some(ip) => UdpSocket::bind((ip, 0)).await.ok(),
            None => None,
        };
        Sockets { primary, other }
    }

    pub(super) async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let is_ipv4 = self.primary.local_addr()?.is_ipv4();
        match (&self.other, to) {
            (Some(other), to) if to.is_ipv4() != is_ipv4 => other.send_to(datagram, to).await,
            (None, SocketAddr::V4(to)) if !is_ipv4 => {
                let mapped = (to.ip().to_ipv6_mapped(), to.port());
                self.primary.send_to(datagram, mapped).await
            }
            _ => self.primary.send_to(datagram, to).await,
        }
    }

    pub(super) async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        loop {
            let ready = match &self.other {
                None => self.primary.readable().await.map(|()| &self.primary),
                Some(other) => tokio::select! {
                    ready = self.primary.readable() => ready.map(|()| &self.primary),
                    ready = other.readable() => ready.map(|()| other),
                },
            };
            match ready?.try_recv_from(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                received => return received.map(|(length, from)| (length, canonical(from))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn bound(address: &str) -> Option<UdpSocket> {
        UdpSocket::bind(address).await.ok()
    }

    #[tokio::test]
    async fn datagrams_round_trip_across_address_families() {
        for (mine, theirs) in [("127.0.0.1:0", "[::1]:0"), ("[::1]:0", "127.0.0.1:0")] {
            let (Some(mine), Some(theirs)) = (bound(mine).await, bound(theirs).await) else {
                eprintln!("skipped: this host has only one address family");
                return;
            };
            let mine = Sockets::beside(mine).await;
            let to = theirs.local_addr().unwrap();
            mine.send_to(b"hello", to).await.unwrap();
            let mut buffer = [0; 16];
            let (length, from) = theirs.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"hello");
            theirs.send_to(b"hello back", from).await.unwrap();
            let (length, from) = mine.recv_from(&mut buffer).await.unwrap();
            assert_eq!((&buffer[..length], from), (&b"hello back"[..], to));
        }
    }
}
