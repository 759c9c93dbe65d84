//! The certificate of a node's listeners, reloaded when its files change.
//!
//! The files are not replaced atomically, and each platform updates mounted secrets differently.
//! They are therefore polled every few seconds and compared by content. New contents are used only
//! if two consecutive polls return them and they are valid.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, InconsistentKeys, ServerConfig};

use crate::chain::{Chain, expiry};
use crate::usage::Credentials;
use crate::{Source, TlsFileError, client, day, now, pem, provider};

pub use crate::usage::Usage;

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
    intermediate_expiry: Option<UnixTime>,
    authority_expiry: Option<UnixTime>,
    credentials: Credentials,
}

/// The certificate of this node's listeners.
pub struct Certificates {
    files: Files,
    usage: Usage,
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
            usage: Usage::default(),
            active: ArcSwap::from_pointee(active),
            last_poll: Mutex::new(None),
        })
    }

    /// Makes reloads refuse files that do not suit `usage`.
    pub fn with_usage(self, usage: Usage) -> Certificates {
        Certificates { usage, ..self }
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
        match read.and_then(|read| self.activate(read)) {
            Ok(()) => {
                *last_poll = None;
                Reload::Renewed
            }
            Err(error) => Reload::Refused(error),
        }
    }

    /// Reloads the files at once, for a caller that knows them to be completely written. Returns
    /// whether they had changed. On failure, the previous certificate stays in use.
    pub fn reload(&self) -> Result<bool, TlsFileError> {
        // Serialises this with polls.
        let _last_poll = self.last_poll.lock();
        let contents = self.files.read()?;
        if contents == self.active.load().contents {
            return Ok(false);
        }
        self.activate(contents).map(|()| true)
    }

    /// Puts new contents into use, unless they are invalid or would make the node unreachable.
    fn activate(&self, contents: Contents) -> Result<(), TlsFileError> {
        let new = self.reject_expired(self.files.build(contents)?)?;
        let old = self.active.load();
        self.usage
            .check_renewal(&self.files, &old.credentials, &new.credentials)?;
        self.active.store(Arc::new(new));
        Ok(())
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

    /// Returns a warning if the certificate in use, an intermediate or its CA has expired or
    /// expires within 14 days.
    pub fn ends_soon(&self) -> Option<TlsFileError> {
        let (active, now) = (self.active.load(), now());
        let certificate = Some(&self.files.certificate);
        let authorities = self.files.authorities.as_ref();
        let candidates = [
            (active.expiry, certificate, ""),
            (
                active.intermediate_expiry,
                certificate,
                "an intermediate certificate ",
            ),
            (
                active.authority_expiry,
                authorities,
                "the CA of this node's certificate ",
            ),
        ];
        let (expiry, file, subject) = candidates
            .into_iter()
            .filter_map(|(expiry, file, subject)| Some((expiry?, file?, subject)))
            .min_by_key(|(expiry, ..)| *expiry)?;
        let problem = match expiry.as_secs().checked_sub(now.as_secs()) {
            None => format!(
                "{subject}expired on {}: clients will reject it",
                day(expiry)
            ),
            Some(left) if left < EXPIRY_WARNING_PERIOD.as_secs() => {
                format!("{subject}expires on {}", day(expiry))
            }
            Some(_) => return None,
        };
        Some(TlsFileError::new(file, problem))
    }

    /// Returns a warning if other nodes would reject the certificate in use, or else that of
    /// [`ends_soon`](Self::ends_soon).
    pub fn warning(&self) -> Option<TlsFileError> {
        let active = self.active.load();
        let has_expired = active.expiry.is_some_and(|expiry| expiry < now());
        let rejection = self.usage.check(&self.files, &active.credentials).err();
        rejection
            .filter(|_| !has_expired)
            .or_else(|| self.ends_soon())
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
        let certificates = pem::certificates(&self.certificate, &contents.certificate)?;
        let key = pem::key(&self.key, &contents.key)?;
        let provider = provider();
        let chain = Chain::new(&certificates);
        let chain = chain.ok_or_else(|| TlsFileError::new(&self.certificate, "is empty"))?;
        let certified = CertifiedKey::from_der(certificates, key, &provider);
        let certified = certified.map_err(|error| self.attribute_error(&error))?;
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions");
        let authorities = self.authorities.as_ref().zip(contents.authorities.as_ref());
        let roots = match authorities {
            Some((file, bytes)) => Arc::new(pem::authorities(file, bytes)?),
            None => Arc::new(client::system()),
        };
        let authority_expiry = match authorities {
            Some((file, bytes)) => chain.authority_expiry(&pem::certificates(file, bytes)?),
            None => None,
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
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(resolver.clone());
        Ok(Active {
            contents,
            config: Arc::new(builder.with_cert_resolver(resolver)),
            peers: Arc::new(peers),
            expiry: expiry(&chain.leaf),
            intermediate_expiry: chain.intermediate_expiry(),
            authority_expiry,
            credentials: Credentials { chain, roots },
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
