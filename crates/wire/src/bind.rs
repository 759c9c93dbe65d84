//! Binds sockets so that the wildcard `[::]` means every address of the host.
//!
//! The operating system decides by default whether `[::]` includes IPv4, and rejects it if the
//! kernel has no IPv6. Here it always includes IPv4, so one configuration suits any network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

/// The length of a listener's accept queue, as in tokio's default.
const BACKLOG: i32 = 1_024;

/// Listens on `address`, a host name or IP address with a port.
pub async fn tcp(address: &str) -> io::Result<TcpListener> {
    let Some(wildcard) = address.parse().ok().filter(is_ipv6_wildcard) else {
        return TcpListener::bind(address).await;
    };
    let (socket, address) = dual_stack(wildcard, Type::STREAM)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds a blocking UDP socket to `address`.
pub fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    if !is_ipv6_wildcard(&address) {
        return UdpSocket::bind(address);
    }
    let (socket, address) = dual_stack(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns an IPv4 address in its own form, if a dual-stack socket has reported it as IPv6.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn is_ipv6_wildcard(address: &SocketAddr) -> bool {
    address.is_ipv6() && address.ip().is_unspecified()
}

/// Returns a socket for both families and `wildcard`, or those for IPv4 if the host has no IPv6.
fn dual_stack(wildcard: SocketAddr, kind: Type) -> io::Result<(Socket, SocketAddr)> {
    match Socket::new(Domain::IPV6, kind, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            Ok((socket, wildcard))
        }
        // Any other cause, such as a lack of file descriptors, makes this fail too.
        Err(_) => {
            let socket = Socket::new(Domain::IPV4, kind, None)?;
            Ok((socket, (Ipv4Addr::UNSPECIFIED, wildcard.port()).into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn ipv6_wildcard_accepts_ipv4() {
        let listener = tcp("[::]:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (_, from) = listener.accept().await.unwrap();
        assert_eq!(canonical(from), client.local_addr().unwrap());

        let socket = udp("[::]:0".parse().unwrap()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.send_to(b"x", ("127.0.0.1", port)).unwrap();
        let (_, from) = socket.recv_from(&mut [0]).unwrap();
        assert_eq!(canonical(from), client.local_addr().unwrap());
    }
}
