//! The certificate of a node's listeners, reloaded when its files change.
//!
//! The files are not replaced atomically, and each platform updates mounted secrets differently.
//! They are therefore polled every few seconds and compared by content. New contents are used only
//! if two consecutive polls return them and they are valid.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, Error, InconsistentKeys, RootCertStore, ServerConfig,
};

use crate::{Source, TlsFileError, client, day, now, pem, provider};

#[doc(hidden)]
pub use crate::compat::server_names::*;

/// How long before its expiry a certificate causes a warning.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);

/// The TLS files and settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by any intermediates.
    pub certificate: Source,
    /// Its private key.
    pub key: Source,
    /// The CA certificates for verifying other nodes and clients. `None` uses the system trust
    /// store, for nodes only.
    pub authorities: Option<Source>,
    /// Whether incoming connections must present a certificate.
    pub asks_clients: bool,
}

/// The raw contents of the files.
#[derive(PartialEq, Eq, Clone)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Option<Vec<u8>>,
}

/// The configuration currently in use.
struct Active {
    contents: Contents,
    config: Arc<ServerConfig>,
    /// For connections to other nodes, to which this node presents the same certificate.
    peers: Arc<ClientConfig>,
    /// The expiry time of the certificate.
    expiry: Option<UnixTime>,
}

/// The certificate of this node's listeners.
pub struct Certificates {
    files: Files,
    active: ArcSwap<Active>,
    /// The result of the last poll, if it differed from the contents in use.
    last_poll: Mutex<Option<Result<Contents, TlsFileError>>>,
}

/// The result of polling the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reload {
    /// The files are unchanged, or may still be being written.
    Same,
    /// The files changed, and the new certificate is now in use.
    Renewed,
    /// The files changed but are unusable. The previous certificate stays in use.
    Refused(TlsFileError),
}

impl Certificates {
    /// Loads the files. Fails if they are unreadable or invalid, but not if the certificate has
    /// expired.
    pub fn open(files: Files) -> Result<Certificates, TlsFileError> {
        let contents = files.read()?;
        let active = files.build(contents)?;
        Ok(Certificates {
            files,
            active: ArcSwap::from_pointee(active),
            last_poll: Mutex::new(None),
        })
    }

    /// Returns the configuration for a new incoming connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.active.load().config.clone()
    }

    /// Returns the configuration for a new connection to another node.
    pub fn peers(&self) -> Arc<ClientConfig> {
        self.active.load().peers.clone()
    }

    /// Polls the files and reloads them if they have changed. Call this every few seconds.
    pub fn look(&self) -> Reload {
        let read = self.files.read();
        let mut last_poll = self.last_poll.lock();
        if read
            .as_ref()
            .is_ok_and(|read| *read == self.active.load().contents)
        {
            *last_poll = None;
            return Reload::Same;
        }
        if last_poll.as_ref() != Some(&read) {
            *last_poll = Some(read);
            return Reload::Same;
        }
        let active = read.and_then(|read| self.files.build(read));
        match active.and_then(|new| self.reject_expired(new)) {
            Ok(new) => {
                self.active.store(Arc::new(new));
                *last_poll = None;
                Reload::Renewed
            }
            Err(error) => Reload::Refused(error),
        }
    }

    /// Fails if the new certificate has expired.
    fn reject_expired(&self, new: Active) -> Result<Active, TlsFileError> {
        match new.expiry.filter(|expiry| *expiry < now()) {
            None => Ok(new),
            Some(expiry) => Err(TlsFileError::new(
                &self.files.certificate,
                format!("expired on {}", day(expiry)),
            )),
        }
    }

    /// Returns the expiry time of the certificate in use, in Unix seconds.
    pub fn expiry_s(&self) -> Option<u64> {
        self.active.load().expiry.map(|expiry| expiry.as_secs())
    }

    /// Returns a warning if the certificate in use has expired or expires within 14 days.
    pub fn ends_soon(&self) -> Option<TlsFileError> {
        self.expiry_warning_at(now())
    }

    fn expiry_warning_at(&self, now: UnixTime) -> Option<TlsFileError> {
        let expiry = self.active.load().expiry?;
        let left = expiry.as_secs().checked_sub(now.as_secs());
        let problem = match left {
            None => format!("expired on {}: clients will reject it", day(expiry)),
            Some(left) if left < EXPIRY_WARNING_PERIOD.as_secs() => {
                format!("expires on {}", day(expiry))
            }
            Some(_) => return None,
        };
        Some(TlsFileError::new(&self.files.certificate, problem))
    }
}

impl Files {
    fn read(&self) -> Result<Contents, TlsFileError> {
        Ok(Contents {
            certificate: pem::read(&self.certificate)?,
            key: pem::read(&self.key)?,
            authorities: self.authorities.as_ref().map(pem::read).transpose()?,
        })
    }

    fn build(&self, contents: Contents) -> Result<Active, TlsFileError> {
        let chain = pem::certificates(&self.certificate, &contents.certificate)?;
        let key = pem::key(&self.key, &contents.key)?;
        let provider = provider();
        let expiry = expiry(&chain);
        let certified = CertifiedKey::from_der(chain, key, &provider);
        let certified = certified.map_err(|error| self.attribute_error(&error))?;
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions");
        let authorities = self.authorities.as_ref().zip(contents.authorities.as_ref());
        let roots = match authorities {
            Some((file, bytes)) => Arc::new(pem::authorities(file, bytes)?),
            None => Arc::new(client::system()),
        };
        let builder = match authorities.filter(|_| self.asks_clients) {
            None => builder.with_no_client_auth(),
            Some((file, _)) => {
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
                let verifier = verifier.build();
                let verifier =
                    verifier.map_err(|error| TlsFileError::new(file, error.to_string()))?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(certified));
        let peers = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions")
            .with_root_certificates(roots)
            .with_client_cert_resolver(resolver.clone());
        Ok(Active {
            contents,
            config: Arc::new(builder.with_cert_resolver(resolver)),
            peers: Arc::new(peers),
            expiry,
        })
    }

    /// Attributes an error to either the certificate file or the key file.
    fn attribute_error(&self, error: &Error) -> TlsFileError {
        match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => TlsFileError::new(
                &self.key,
                format!("is not the key of the certificate in {}", self.certificate),
            ),
            Error::InvalidCertificate(error) => {
                TlsFileError::new(&self.certificate, error.to_string())
            }
            other => TlsFileError::new(&self.key, format!("cannot be used: {other}")),
        }
    }
}

/// Returns the expiry time of the first certificate of a chain.
///
/// rustls does not expose it, so this verifies the certificate in the year 10000 and reads the time
/// from the resulting error.
fn expiry(chain: &[CertificateDer<'_>]) -> Option<UnixTime> {
    let first = chain.first()?;
    let mut roots = RootCertStore::empty();
    roots.add(first.clone().into_owned()).ok()?;
    let result = rustls::client::verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(first).ok()?,
        &roots,
        &[],
        UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_800)),
        provider().signature_verification_algorithms.all,
    );
    match result {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after)
        }
        _ => None,
    }
}
