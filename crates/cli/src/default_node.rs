//! Finds the local node, which may listen on the loopback address of either IP version.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use crate::DEFAULT_NODE;

/// The port of [`DEFAULT_NODE`].
const DEFAULT_PORT: u16 = 8098;
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns `url`, or the IPv6 form of the default URL if only that accepts connections.
pub(crate) fn locate(url: &str) -> String {
    match url == DEFAULT_NODE && listens_on_ipv6_only(DEFAULT_PORT) {
        true => format!("http://[::1]:{DEFAULT_PORT}"),
        false => url.to_owned(),
    }
}

fn listens_on_ipv6_only(port: u16) -> bool {
    let accepts = |address: SocketAddr| TcpStream::connect_timeout(&address, PROBE_TIMEOUT);
    let is_refused = |error: std::io::Error| error.kind() != std::io::ErrorKind::TimedOut;
    accepts((Ipv4Addr::LOCALHOST, port).into()).is_err_and(is_refused)
        && accepts((Ipv6Addr::LOCALHOST, port).into()).is_ok()
}
