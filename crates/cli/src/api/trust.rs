//! TLS configuration and error messages for `https://` addresses.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rkv_tls::client::Files;
use rkv_tls::rustls::pki_types::PrivateKeyDer;
use rkv_tls::rustls::{CertificateError, Error, InvalidMessage};
use rkv_tls::{TlsFileError, provider, why};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

/// Builds the TLS configuration of the HTTP client.
pub(crate) fn tls(files: &Files) -> Result<TlsConfig, TlsFileError> {
    let trust = files.read()?;
    let certificate = |der: &[u8]| Certificate::from_der(der).to_owned();
    let authorities = trust.authorities.iter().map(|it| certificate(it));
    let identity = trust.own.map(|(chain, key)| {
        let chain: Vec<_> = chain.iter().map(|it| certificate(it)).collect();
        let key = PrivateKey::from_pem(text(&key).as_bytes()).expect("the key was parsed from PEM");
        ClientCert::new_with_certs(&chain, key)
    });
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::from(authorities))
        .client_cert(identity)
        .unversioned_rustls_crypto_provider(provider())
        .build())
}

/// Encodes a key as PEM, the only format that the HTTP client accepts.
fn text(key: &PrivateKeyDer<'_>) -> String {
    let kind = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let bytes = BASE64_STANDARD.encode(key.secret_der());
    format!("-----BEGIN {kind}-----\n{bytes}\n-----END {kind}-----\n")
}

/// Describes a TLS error with its remedy. Returns `None` for any other error.
pub(crate) fn describe_error(error: &ureq::Error) -> Option<String> {
    let error = match error {
        ureq::Error::Rustls(error) => error,
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let advice = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "; specify the CA certificate with --ca-file (or RKV_CA_FILE)"
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            ": use http:// instead of https://"
        }
        Error::AlertReceived(_) => "; specify a client certificate with --cert-file and --key-file",
        _ => "",
    };
    Some(why(error) + advice)
}
