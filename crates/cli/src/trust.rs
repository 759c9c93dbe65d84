//! Whom the command line trusts at an `https://` address, and why it did not come to a connection.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkv_tls::client::Files;
use rkv_tls::rustls::pki_types::PrivateKeyDer;
use rkv_tls::rustls::{CertificateError, Error, InvalidMessage};
use rkv_tls::{Unusable, provider, why};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

/// What the HTTP client is told.
pub(crate) fn tls(files: &Files) -> Result<TlsConfig, Unusable> {
    let trust = files.read()?;
    let certificate = |der: &[u8]| Certificate::from_der(der).to_owned();
    let authorities = trust.authorities.iter().map(|it| certificate(it));
    let own = trust.own.map(|(chain, key)| {
        let chain: Vec<_> = chain.iter().map(|it| certificate(it)).collect();
        let key =
            PrivateKey::from_pem(text(&key).as_bytes()).expect("it was read from such a text");
        ClientCert::new_with_certs(&chain, key)
    });
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::from(authorities))
        .client_cert(own)
        .unversioned_rustls_crypto_provider(provider())
        .build())
}

/// The only form in which the HTTP client takes a key.
fn text(key: &PrivateKeyDer<'_>) -> String {
    let kind = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let bytes = STANDARD.encode(key.secret_der());
    format!("-----BEGIN {kind}-----\n{bytes}\n-----END {kind}-----\n")
}

/// Why there is no connection over TLS, if that is what failed.
pub(crate) fn refusal(error: &ureq::Error) -> Option<String> {
    let error = match error {
        ureq::Error::Rustls(error) => error,
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let advice = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "; --ca-file (or RKV_CA_FILE) names the file of the one who signed it"
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            ": write http:// in place of https://"
        }
        Error::AlertReceived(_) => "; --cert-file and --key-file show a certificate of one's own",
        _ => "",
    };
    Some(why(error) + advice)
}
