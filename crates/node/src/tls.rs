//! TLS on the listeners of Redis clients and of HTTP.
//!
//! One port serves both: the first byte of a connection tells TLS from anything else, so clients can change over one by one, and
//! a plain client of a port for TLS only is told so. A listener without a certificate does not come here.

#[cfg(test)]
pub(crate) mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_tls::server::{Certificates, Files, Look};
use rkv_tls::{Source, Unusable, why};
use rkv_wire::tcp::Tls as PeerTls;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::config::{AuthClients, Config, Speaks, Tls};

/// How long a client may take to agree on keys.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The first byte of a TLS connection; no request of Redis or HTTP begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// How often the files are looked at.
const LOOK: Duration = Duration::from_secs(2);

/// What a listener with a certificate does with a connection.
#[derive(Clone)]
pub(crate) struct Door {
    certificates: Arc<Certificates>,
    takes_plain: bool,
}

/// A connection whose client has begun to speak.
pub(crate) enum Caller {
    /// Over TLS.
    Tls(Box<TlsStream<TcpStream>>),
    /// In plain, as it may.
    Plain(TcpStream),
    /// In plain, to a port for TLS only.
    Mistaken(TcpStream),
}

impl Door {
    /// That of a listener which is to speak so; none: it has no TLS.
    pub(crate) fn new(certificates: Option<&Arc<Certificates>>, speaks: Speaks) -> Option<Door> {
        let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
        Some(Door {
            certificates: certificates.clone(),
            takes_plain: speaks == Speaks::Optional,
        })
    }

    /// Waits for the client's first byte, and agrees on keys if it speaks TLS. `None`: nobody to talk to.
    pub(crate) async fn open(&self, stream: TcpStream) -> Option<Caller> {
        let mut first = [0];
        let peeked = stream.peek(&mut first);
        let peeked = match self.takes_plain {
            // A plain client may say nothing for as long as it likes: its own connection sees to that.
            true => peeked.await,
            false => timeout(HANDSHAKE, peeked).await.ok()?,
        };
        match peeked {
            Ok(1) if first[0] == HANDSHAKE_RECORD => self.agree(stream).await,
            Ok(1) if self.takes_plain => Some(Caller::Plain(stream)),
            Ok(1) => Some(Caller::Mistaken(stream)),
            _ => None,
        }
    }

    async fn agree(&self, stream: TcpStream) -> Option<Caller> {
        let from = stream.peer_addr().ok();
        let acceptor = TlsAcceptor::from(self.certificates.config());
        let error = match timeout(HANDSHAKE, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => return Some(Caller::Tls(Box::new(stream))),
            Ok(Err(error)) => error,
            Err(_) => return None,
        };
        let inner = error.get_ref().and_then(|error| error.downcast_ref());
        let said = inner.map_or_else(|| error.to_string(), why);
        tracing::debug!(?from, "a client did not come in over TLS: {said}");
        None
    }
}

impl Config {
    /// The certificate of the listeners, if there is to be one.
    pub(crate) fn certificates(&self) -> Result<Option<Certificates>, Unusable> {
        self.tls.files().map(Certificates::open).transpose()
    }

    /// Whether the certificate can be used; what its owner should know of it.
    pub(crate) fn judge_certificate(&self) -> Result<Option<String>, Unusable> {
        let certificates = self.certificates()?;
        let end = certificates.and_then(|it| it.ends_soon());
        Ok(end.map(|end| end.to_string()))
    }
}

impl Tls {
    /// What is wrong between its keys, naming them.
    pub(crate) fn contradiction(&self) -> Option<String> {
        let (certificate, key) = (self.cert_file.is_some(), self.key_file.is_some());
        let wants = |speaks| !matches!(speaks, None | Some(Speaks::Off));
        if certificate != key {
            let missing = if key { "tls.cert_file" } else { "tls.key_file" };
            Some(format!(
                "tls.cert_file and tls.key_file are both needed: set {missing} as well"
            ))
        } else if !certificate && [self.redis, self.http, self.peer].into_iter().any(wants) {
            Some(
                "tls.redis, tls.http and tls.peer must be `off` without tls.cert_file and tls.key_file"
                    .into(),
            )
        } else if self.auth_clients == AuthClients::Yes && self.ca_file.is_none() {
            Some(
                "tls.auth_clients must be `no` without tls.ca_file, which says whose certificates count"
                    .into(),
            )
        } else {
            None
        }
    }

    fn files(&self) -> Option<Files> {
        let source = |name, path: &std::path::PathBuf| Source {
            name,
            path: path.clone(),
        };
        Some(Files {
            certificate: source("tls.cert_file", self.cert_file.as_ref()?),
            key: source("tls.key_file", self.key_file.as_ref()?),
            authorities: self
                .ca_file
                .as_ref()
                .map(|path| source("tls.ca_file", path)),
            asks_clients: self.auth_clients == AuthClients::Yes,
        })
    }
}

/// How the peers' listener speaks, and how other nodes are dialled.
pub(crate) fn of_peers(
    certificates: Option<&Arc<Certificates>>,
    speaks: Speaks,
) -> Option<PeerTls> {
    let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
    Some(PeerTls::Node {
        certificates: certificates.clone(),
        is_required: speaks == Speaks::Required,
    })
}

/// Uses new certificates as soon as their files are there, and tells what is wrong with them. Ends with the node.
pub(crate) async fn renew(certificates: Arc<Certificates>, engine: Weak<Engine>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let looking = certificates.clone();
        let Ok(look) = tokio::task::spawn_blocking(move || looking.look()).await else {
            return;
        };
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let trouble = match look {
            Look::Refused(why) => Some((
                format!("{why}; the certificate before it stays in use"),
                "put it right: it is used within seconds, without a restart",
            )),
            Look::Renewed => {
                tracing::info!("new connections get the new certificate");
                None
            }
            Look::Same => None,
        };
        let ends = || certificates.ends_soon().map(|end| (end.to_string(), RENEW));
        match trouble.or_else(ends) {
            Some((what, remedy)) => {
                if engine
                    .host()
                    .troubled(Cause::Certificate, what.clone(), remedy)
                {
                    tracing::warn!("{what}: {remedy}");
                }
            }
            None => drop(engine.host().recovered(Cause::Certificate)),
        }
    }
}

const RENEW: &str =
    "put a new certificate and key into their files: they are used without a restart";
