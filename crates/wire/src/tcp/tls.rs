//! The TLS handshake of a peer or client connection.
//!
//! TLS authenticates the host at an address by its certificate. The peer handshake runs inside TLS
//! and still requires the secret, but does not add a second layer of encryption.

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use rkv_tls::rustls::pki_types::ServerName;
use rkv_tls::rustls::{self, ClientConfig};
use rkv_tls::server::Certificates;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::connect_error::ConnectError;
use crate::tcp::stream::Stream;

/// The first byte of a TLS connection. No rkv frame starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The TLS settings of a transport.
#[derive(Clone)]
pub enum Tls {
    /// A node accepts TLS, and dials with TLS if the other end supports it.
    Node {
        /// Its certificate and trusted CAs.
        certificates: Arc<Certificates>,
        /// Whether to reject connections without TLS, in both directions.
        is_required: bool,
    },
    /// A client always dials with TLS.
    Client(Arc<ClientConfig>),
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Runs the TLS handshake with `address`. Returns `None` if TLS is optional and the other end
    /// does not support it.
    pub(super) async fn dial(
        &self,
        stream: TcpStream,
        address: &str,
    ) -> Result<Option<Stream>, ConnectError> {
        let (config, is_required) = match self {
            Tls::Node {
                certificates,
                is_required,
            } => (certificates.peers(), *is_required),
            Tls::Client(config) => (config.clone(), true),
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = ServerName::try_from(host);
        let name =
            name.map_err(|_| ConnectError::Tls(format!("{address} has no valid host name")))?;
        let connected = TlsConnector::from(config).connect(name, stream).await;
        match connected {
            Ok(stream) => Ok(Some(Stream::Tls(Box::new(stream.into())))),
            Err(error) if !is_required && is_hung_up(&error) => Ok(None),
            Err(error) => Err(ConnectError::Tls(describe(&error))),
        }
    }

    /// Accepts a connection, using TLS if it starts with a TLS record. Fails if it does not and TLS
    /// is required. A caller that only hangs up, like a TCP probe, causes no TLS error.
    pub(super) async fn accept(&self, stream: TcpStream) -> Result<Stream, ConnectError> {
        let Tls::Node {
            certificates,
            is_required,
        } = self
        else {
            return Ok(Stream::Plain(stream));
        };
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::Error::from(ErrorKind::UnexpectedEof).into());
        }
        if first[0] == HANDSHAKE_RECORD {
            let accepted = TlsAcceptor::from(certificates.config())
                .accept(stream)
                .await;
            return match accepted {
                Ok(stream) => Ok(Stream::Tls(Box::new(stream.into()))),
                Err(error) if is_hung_up(&error) => Err(error.into()),
                Err(error) => Err(ConnectError::Tls(describe(&error))),
            };
        }
        match is_required {
            true => Err(ConnectError::Tls("it does not speak TLS".to_owned())),
            false => Ok(Stream::Plain(stream)),
        }
    }
}

/// Returns whether the other end closed the connection during the TLS handshake, as a node without
/// TLS does.
fn is_hung_up(error: &io::Error) -> bool {
    let kinds = [
        ErrorKind::UnexpectedEof,
        ErrorKind::ConnectionReset,
        ErrorKind::BrokenPipe,
    ];
    error
        .get_ref()
        .is_none_or(|inner| !inner.is::<rustls::Error>())
        && kinds.contains(&error.kind())
}

fn describe(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|error| error.downcast_ref());
    inner.map_or_else(|| error.to_string(), rkv_tls::why)
}

#[cfg(test)]
mod tests {
    use rkv_tls::Source;
    use rkv_tls::server::Files;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    fn required_tls() -> Tls {
        let dir = tempfile::tempdir().unwrap();
        let source = |name: &'static str, pem: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, pem).unwrap();
            Source { name, path }
        };
        let certified = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let files = Files {
            certificate: source("cert", certified.cert.pem()),
            key: source("key", certified.signing_key.serialize_pem()),
            authorities: None,
            asks_clients: false,
        };
        Tls::Node {
            certificates: Arc::new(Certificates::open(files).unwrap()),
            is_required: true,
        }
    }

    /// Only TLS errors are logged as warnings.
    #[tokio::test]
    async fn caller_that_hangs_up_causes_no_tls_error() {
        let tls = required_tls();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let inputs: [(&[u8], bool); 3] =
            [(b"", false), (&[HANDSHAKE_RECORD], false), (b"plain", true)];
        for (input, is_tls_error) in inputs {
            let mut caller = TcpStream::connect(address).await.unwrap();
            caller.write_all(input).await.unwrap();
            drop(caller);
            let (stream, _) = listener.accept().await.unwrap();
            let error = tls.accept(stream).await.unwrap_err();
            let is_tls = matches!(error, ConnectError::Tls(_));
            assert_eq!(is_tls, is_tls_error, "{input:?}: {error}");
        }
    }
}
