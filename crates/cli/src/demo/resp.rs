//! The demo's connections to Redis listeners.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use rkv_resp::Reply;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Longer than the node's request timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) type Redis = rkv_resp::client::Client<TcpStream>;

/// The database of the quorum keyspace `default`, which the command line and the Rust client use.
const DEFAULT_DATABASE: &str = "2";

/// Connects to the keyspace `default`.
pub(super) fn connect(address: &str) -> io::Result<Redis> {
    let address = address.to_socket_addrs()?.next();
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    let mut redis = Redis::new(stream);
    match redis.call(&["SELECT", DEFAULT_DATABASE]) {
        Ok(reply) if reply == Reply::OK => Ok(redis),
        Ok(reply) => Err(io::Error::other(format!("SELECT failed: {reply:?}"))),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Returns a string or integer reply as text, and `None` for any other reply.
pub(super) fn text(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Bulk(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Reply::Simple(text) => Some(text.to_string()),
        Reply::Integer(number) => Some(number.to_string()),
        _ => None,
    }
}
