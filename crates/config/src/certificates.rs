//! Loads the certificate that the `[tls]` section names.

use rkv_tls::server::{Certificates, Files, Usage};
use rkv_tls::{Source, TlsFileError};

use crate::{AuthClients, Config, Tls, TlsMode, keys};

impl Config {
    /// Loads the listeners' certificate. Returns `None` if TLS is not configured.
    pub fn certificates(&self) -> Result<Option<Certificates>, TlsFileError> {
        let certificates = self.tls.files().map(Certificates::open).transpose()?;
        Ok(certificates.map(|it| it.with_usage(self.certificate_usage())))
    }

    /// Fails if the certificate is unusable. Returns a warning if other nodes would reject it, or
    /// if it has expired or expires soon.
    pub fn judge_certificate(&self) -> Result<Option<String>, TlsFileError> {
        let warning = self.certificates()?.and_then(|it| it.warning());
        Ok(warning.map(|warning| warning.to_string()))
    }

    fn certificate_usage(&self) -> Usage {
        let (tls, listen, advertise) = (&self.tls, &self.listen, &self.advertise);
        let host = |mode: TlsMode, advertised: &Option<String>, bound: &String| {
            let (host, _) = keys::address(advertised.as_ref().unwrap_or(bound)).ok()?;
            (mode != TlsMode::Off && !bound.is_empty()).then(|| host.to_owned())
        };
        let peer_mode = tls.peer.unwrap_or(TlsMode::Off);
        let redis = host(tls.speaks(tls.redis), &advertise.redis, &listen.redis);
        let http = host(tls.speaks(tls.http), &advertise.http, &listen.http);
        Usage {
            peer_host: host(peer_mode, &advertise.peer, &listen.peer),
            client_hosts: redis.into_iter().chain(http).collect(),
        }
    }
}

impl Tls {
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
