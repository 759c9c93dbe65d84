//! A node's certificate chain, judged as the other end of a connection would judge it.

use std::time::Duration;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use crate::{now, provider};

/// The start of the year 10000, in Unix seconds.
const END_OF_TIME_S: u64 = 253_402_300_800;

/// A certificate with the intermediates that follow it in its file.
pub(crate) struct Chain {
    pub(crate) leaf: CertificateDer<'static>,
    pub(crate) intermediates: Vec<CertificateDer<'static>>,
}

impl Chain {
    /// Returns `None` if there is no certificate.
    pub(crate) fn new(certificates: &[CertificateDer<'static>]) -> Option<Chain> {
        let (leaf, intermediates) = certificates.split_first()?;
        Some(Chain {
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
        })
    }

    /// Fails unless the certificate covers `host`, a DNS name or an IP address.
    pub(crate) fn verify_name(&self, host: &str) -> Result<(), Error> {
        let name = ServerName::try_from(host);
        let name = name.map_err(|_| Error::General(format!("{host} is no valid host name")))?;
        verify_server_name(&ParsedCertificate::try_from(&self.leaf)?, &name)
    }

    /// Fails unless a client that trusts `roots` accepts the chain now, whatever its names.
    pub(crate) fn verify_as_server(&self, roots: &RootCertStore) -> Result<(), Error> {
        verify_at(&self.leaf, &self.intermediates, roots, now())
    }

    /// Fails unless a server that trusts `roots` accepts the chain from a client now.
    pub(crate) fn verify_as_client(&self, roots: &RootCertStore) -> Result<(), Error> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider());
        let verifier = verifier.build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_client_cert(&self.leaf, &self.intermediates, now())?;
        Ok(())
    }

    /// Returns when the last of `authorities` that vouches for the chain expires. The others, such
    /// as a previous CA that is still listed, do not matter.
    pub(crate) fn authority_expiry(&self, authorities: &[CertificateDer<'_>]) -> Option<UnixTime> {
        let vouches = |authority: &&CertificateDer<'_>| {
            trusting(authority).is_some_and(|roots| self.verify_as_server(&roots).is_ok())
        };
        authorities.iter().filter(vouches).filter_map(expiry).max()
    }

    /// Returns when the first of the intermediates expires.
    pub(crate) fn intermediate_expiry(&self) -> Option<UnixTime> {
        self.intermediates.iter().filter_map(expiry).min()
    }
}

/// Returns the expiry time of a certificate.
///
/// rustls does not expose it, so this verifies the certificate in the year 10000 and reads the time
/// from the resulting error.
pub(crate) fn expiry(certificate: &CertificateDer<'_>) -> Option<UnixTime> {
    let end_of_time = UnixTime::since_unix_epoch(Duration::from_secs(END_OF_TIME_S));
    match verify_at(certificate, &[], &trusting(certificate)?, end_of_time) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after)
        }
        _ => None,
    }
}

/// Returns a trust store with only this certificate.
fn trusting(certificate: &CertificateDer<'_>) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone().into_owned()).ok()?;
    Some(roots)
}

fn verify_at(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    time: UnixTime,
) -> Result<(), Error> {
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        roots,
        intermediates,
        time,
        provider().signature_verification_algorithms.all,
    )
}
