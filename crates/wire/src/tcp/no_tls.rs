//! Replaces `tls` in a build without the Cargo feature `tls`.

use tokio::net::TcpStream;

use crate::connect_error::ConnectError;
use crate::tcp::stream::Stream;

/// The TLS settings of a transport. It has no values without the Cargo feature `tls`.
#[derive(Debug, Clone)]
pub enum Tls {}

impl Tls {
    pub(super) async fn dial(&self, _: TcpStream, _: &str) -> Result<Option<Stream>, ConnectError> {
        match *self {}
    }

    pub(super) async fn accept(&self, _: TcpStream) -> Result<Stream, ConnectError> {
        match *self {}
    }
}
