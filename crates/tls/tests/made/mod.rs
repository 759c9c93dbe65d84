//! Generates certificates for the tests of this and other crates.

#![allow(dead_code, unreachable_pub)] // No test binary uses every item.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rkv_tls::Source;
use rkv_tls::server::{Certificates, Files};

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA certificate in PEM format.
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
    /// Creates a self-signed root CA.
    pub fn new(name: &str) -> Authority {
        Authority::until(name, 4000, None)
    }

    /// Creates a CA that is valid until the end of `year`: an intermediate of `parent`, or a root.
    pub fn until(name: &str, year: i32, parent: Option<&Authority>) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.not_after = date_time_ymd(year, 12, 31);
        let key = KeyPair::generate().unwrap();
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Authority {
            pem: certificate.unwrap().pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// Creates a self-signed CA certificate for a host, as `openssl req -x509` does.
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

    /// Issues a certificate for a host name or IP address, valid until the end of `year`.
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

/// Writes `text` to the file `name` in `dir` and returns its path.
pub fn file(dir: &Path, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.join(name);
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
