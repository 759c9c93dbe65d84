//! Makes certificates for tests, here and in other crates.

#![allow(dead_code, unreachable_pub)] // not each test uses all of it

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rkv_tls::Source;
use rkv_tls::server::{Certificates, Files};

/// Who signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate, which others trust.
    pub pem: String,
}

/// A certificate and its private key.
pub struct Made {
    /// The certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

impl Authority {
    /// A new one, which trusts nobody else.
    pub fn new(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Authority {
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    /// A certificate for a host of this name that is an authority's own, as `openssl req -x509` makes it.
    pub fn alone(name: &str, year: i32) -> Made {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 12, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Made {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        }
    }

    /// A certificate for a host of this name or address, until the end of `year`.
    pub fn make(&self, name: &str, year: i32) -> Made {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(year, 12, 31);
        let key = KeyPair::generate().unwrap();
        Made {
            certificate: params.signed_by(&key, &self.issuer).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }
}

/// `text` in a file of `folder`.
pub fn file(folder: &Path, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
    let path = folder.join(name);
    std::fs::write(&path, text).unwrap();
    path
}

/// Creates a listener's certificate for 127.0.0.1 in `directory`, and its authority in `ca.pem`.
pub(crate) fn listener_certificates(directory: &Path) -> Arc<Certificates> {
    let authority = Authority::new("ours");
    file(directory, "ca.pem", &authority.pem);
    let node = authority.make("127.0.0.1", 2100);
    let source = |name, path| Source { name, path };
    let files = Files {
        certificate: source(
            "tls.cert_file",
            file(directory, "node.pem", node.certificate),
        ),
        key: source("tls.key_file", file(directory, "node.key", node.key)),
        authorities: None,
        asks_clients: false,
    };
    Arc::new(Certificates::open(files).unwrap())
}
