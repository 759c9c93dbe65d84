//! Parses certificates and private keys from PEM files.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{RootCertStore, server};

use crate::{Source, TlsFileError};

/// The UTF-8 byte-order mark, which some editors write at the start of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(crate) fn read(file: &Source) -> Result<Vec<u8>, TlsFileError> {
    let read = std::fs::read(&file.path);
    read.map_err(|error| TlsFileError::new(file, format!("cannot be read: {error}")))
}

fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes)
}

fn contains(bytes: &[u8], words: &str) -> bool {
    let words = words.as_bytes();
    bytes.windows(words.len()).any(|some| some == words)
}

/// Parses the certificates of a file, in order. Fails if there are none or one is corrupt.
pub(crate) fn certificates(
    file: &Source,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    let bytes = strip_bom(bytes);
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    let certificates =
        certificates.map_err(|error| TlsFileError::new(file, format!("is corrupt: {error}")))?;
    if let Some(at) = certificates
        .iter()
        .position(|it| server::ParsedCertificate::try_from(it).is_err())
    {
        let problem = format!("certificate number {} is corrupt", at + 1);
        return Err(TlsFileError::new(file, problem));
    }
    match certificates.is_empty() {
        false => Ok(certificates),
        true if contains(bytes, "PRIVATE KEY-----") => Err(TlsFileError::new(
            file,
            "contains a private key and no certificate",
        )),
        true if bytes.first() == Some(&0x30) => Err(TlsFileError::new(
            file,
            "is in binary format (DER): convert it with `openssl x509 -inform DER -in FILE -out FILE.pem`",
        )),
        true => Err(TlsFileError::new(
            file,
            "contains no certificate: expected `-----BEGIN CERTIFICATE-----`",
        )),
    }
}

/// Parses the first private key of a file. Fails if there is none or it is encrypted.
pub(crate) fn key(file: &Source, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsFileError> {
    let bytes = strip_bom(bytes);
    let is_encrypted =
        contains(bytes, "ENCRYPTED PRIVATE KEY") || contains(bytes, "Proc-Type: 4,ENCRYPTED");
    let problem = if is_encrypted {
        "is encrypted with a passphrase, which is not supported: remove it \
         with `openssl pkey -in FILE -out FILE.key`"
    } else if let Some(key) = PrivateKeyDer::pem_slice_iter(bytes).next() {
        return key.map_err(|error| TlsFileError::new(file, format!("is corrupt: {error}")));
    } else if contains(bytes, "BEGIN CERTIFICATE") {
        "contains a certificate and no private key"
    } else {
        "contains no private key: expected `-----BEGIN PRIVATE KEY-----`"
    };
    Err(TlsFileError::new(file, problem))
}

/// Builds a trust store from the CA certificates in a file.
pub(crate) fn authorities(file: &Source, bytes: &[u8]) -> Result<RootCertStore, TlsFileError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file, bytes)? {
        let added = roots.add(certificate);
        added.map_err(|error| {
            TlsFileError::new(file, format!("contains an invalid CA certificate: {error}"))
        })?;
    }
    Ok(roots)
}
