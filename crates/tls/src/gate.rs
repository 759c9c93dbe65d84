//! Accepts TLS and plaintext connections on one port.
//!
//! The first byte of a connection distinguishes TLS from Redis and HTTP requests. Clients can
//! therefore migrate to TLS one at a time, and a plaintext client of a TLS-only port can be sent an
//! error that it understands.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::server::Certificates;
use crate::why;

/// Timeout for the TLS handshake, and for the first byte on a TLS-only port.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection. No Redis or HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Detects TLS on the connections of a listener and performs the handshake.
#[derive(Clone)]
pub struct TlsGate {
    certificates: Arc<Certificates>,
    allows_plaintext: bool,
}

/// A connection whose protocol has been detected.
pub enum Accepted {
    /// The TLS handshake has completed.
    Tls(Box<TlsStream<TcpStream>>),
    /// Plaintext, which the listener allows.
    Plain(TcpStream),
    /// Plaintext on a TLS-only port. The caller replies with an error and closes the connection.
    PlainRejected(TcpStream),
}

impl TlsGate {
    /// Creates a gate that presents the current certificate of `certificates`.
    pub fn new(certificates: Arc<Certificates>, allows_plaintext: bool) -> TlsGate {
        TlsGate {
            certificates,
            allows_plaintext,
        }
    }

    /// Waits for the client's first byte, and performs the handshake if the client uses TLS.
    /// Returns `None` if the client disconnects, times out or fails the handshake.
    pub async fn open(&self, stream: TcpStream) -> Option<Accepted> {
        let mut first = [0];
        let peeked = stream.peek(&mut first);
        let peeked = match self.allows_plaintext {
            // A plaintext client may stay idle; its connection's own idle timeout applies.
            true => peeked.await,
            false => timeout(HANDSHAKE_TIMEOUT, peeked).await.ok()?,
        };
        match peeked {
            Ok(1) if first[0] == HANDSHAKE_RECORD => self.handshake(stream).await,
            Ok(1) if self.allows_plaintext => Some(Accepted::Plain(stream)),
            Ok(1) => Some(Accepted::PlainRejected(stream)),
            _ => None,
        }
    }

    async fn handshake(&self, stream: TcpStream) -> Option<Accepted> {
        let from = stream.peer_addr().ok();
        let acceptor = TlsAcceptor::from(self.certificates.config());
        let error = match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => return Some(Accepted::Tls(Box::new(stream))),
            Ok(Err(error)) => error,
            Err(_) => return None,
        };
        let inner = error.get_ref().and_then(|error| error.downcast_ref());
        let cause = inner.map_or_else(|| error.to_string(), why);
        tracing::debug!(target: "rkv_node::tls", ?from, "TLS handshake with a client failed: {cause}");
        None
    }
}
