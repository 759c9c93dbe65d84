//! TLS configuration for clients: trusted CAs and the client certificate.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::{Source, TlsFileError, pem, provider};

/// Accepts a server certificate that is signed by a trusted CA, or that is itself in the trusted
/// list. `openssl req -x509` creates such self-signed CA certificates.
#[derive(Debug)]
struct TrustedListVerifier {
    trusted: Vec<CertificateDer<'static>>,
    /// `None` if there are no trusted CAs.
    signed: Option<Arc<WebPkiServerVerifier>>,
}

impl TrustedListVerifier {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Arc<TrustedListVerifier> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let signed = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
        let signed = signed.build().ok();
        Arc::new(TrustedListVerifier { trusted, signed })
    }
}

impl ServerCertVerifier for TrustedListVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let signed = self.signed.as_ref().ok_or(unknown)?;
        match signed.verify_server_cert(certificate, intermediates, server, ocsp, now) {
            // Expired or malformed certificates yield other errors, so they stay rejected.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.contains(certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, server)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = provider().signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

/// The TLS files of a client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Files {
    /// The CA certificates for verifying nodes. `None` uses the system trust store.
    pub authorities: Option<Source>,
    /// The client certificate and its private key, if nodes require one.
    pub own: Option<(Source, Source)>,
}

/// The parsed contents of a client's [`Files`].
#[derive(Debug)]
pub struct Trust {
    /// The CA certificates for verifying nodes.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The client's certificate chain and private key.
    pub own: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

/// Returns the system trust store.
pub(crate) fn system() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

impl Files {
    /// Reads and parses the files, using the system trust store if no CA file is given.
    pub fn read(&self) -> Result<Trust, TlsFileError> {
        let authorities = match &self.authorities {
            Some(file) => pem::certificates(file, &pem::read(file)?)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let identity = match &self.own {
            None => None,
            Some((certificate, key)) => Some((
                pem::certificates(certificate, &pem::read(certificate)?)?,
                pem::key(key, &pem::read(key)?)?,
            )),
        };
        Ok(Trust {
            authorities,
            own: identity,
        })
    }

    /// Builds the rustls configuration for new connections.
    pub fn config(&self) -> Result<Arc<ClientConfig>, TlsFileError> {
        let trust = self.read()?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default TLS versions")
            .dangerous()
            .with_custom_certificate_verifier(TrustedListVerifier::new(trust.authorities));
        Ok(Arc::new(match (trust.own, &self.own) {
            (Some((chain, key)), Some((_, file))) => {
                let config = builder.with_client_auth_cert(chain, key);
                config
                    .map_err(|error| TlsFileError::new(file, format!("cannot be used: {error}")))?
            }
            _ => builder.with_no_client_auth(),
        }))
    }
}
