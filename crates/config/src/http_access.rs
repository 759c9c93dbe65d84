//! Derives from a node's configuration how a command on its host reaches its HTTP listener.
//!
//! Errors in unrelated keys are ignored, because an operator needs `rkv status` most when the file
//! has a mistake.

use std::path::PathBuf;

use crate::listener_auth::{addresses_conflict, is_loopback, is_unspecified};
use crate::{AuthClients, Config, ConfigError, Secret, Sources, TlsMode};
use crate::{keys, layers, secret_files};

const KEYS: [&str; 9] = [
    "listen.http",
    "advertise.http",
    "http.token",
    "http.token_file",
    "tls.http",
    "tls.cert_file",
    "tls.key_file",
    "tls.ca_file",
    "tls.auth_clients",
];

/// The address of a node's HTTP listener, and the credentials for it.
pub struct HttpAccess {
    /// Has only the values of [`KEYS`].
    config: Config,
}

impl HttpAccess {
    /// Reads `sources`. Fails if the file is unusable, or a key that concerns the listener is
    /// invalid.
    pub fn load(sources: &Sources) -> Result<HttpAccess, ConfigError> {
        layers::load_keys(sources, &KEYS).map(|config| HttpAccess { config })
    }

    /// Returns `https` if the listener needs TLS, or offers it for a connection over the network.
    pub fn scheme(&self) -> &'static str {
        let (tls, listen) = (&self.config.tls, &self.config.listen.http);
        match tls.speaks(tls.http) {
            TlsMode::Required => "https",
            TlsMode::Optional if !is_loopback(listen) && !is_unspecified(listen) => "https",
            TlsMode::Optional | TlsMode::Off => "http",
        }
    }

    /// Returns the base URL of the listener.
    pub fn url(&self) -> String {
        let (scheme, listen) = (self.scheme(), &self.config.listen.http);
        match (&self.config.advertise.http, keys::address(listen)) {
            // A certificate usually covers the advertised name, but not the loopback address.
            (Some(advertised), _) if scheme == "https" => format!("https://{advertised}"),
            (_, Ok((_, port))) if is_unspecified(listen) => format!("{scheme}://127.0.0.1:{port}"),
            _ => format!("{scheme}://{listen}"),
        }
    }

    /// Returns whether `address`, as `host:port`, is known to lead to this listener.
    pub fn is_at(&self, address: &str) -> bool {
        let listen = &self.config.listen.http;
        let is_advertised = self.config.advertise.http.as_deref() == Some(address);
        // Of the addresses that a wildcard covers, only loopback is certain to be this host's.
        let is_bound = addresses_conflict(listen, address) && is_loopback(address);
        is_advertised || is_bound || listen == address
    }

    /// Returns the token. Fails if its file cannot be read.
    pub fn token(&self) -> Result<Option<Secret>, String> {
        let Some(path) = &self.config.http.token_file else {
            return Ok(self.config.http.token.clone());
        };
        secret_files::read("http.token_file", path).map(|token| Some(token.as_str().into()))
    }

    /// Returns the file of the trusted CAs.
    pub fn ca_file(&self) -> Option<PathBuf> {
        self.config.tls.ca_file.clone()
    }

    /// Returns the files of the node's certificate and key, if clients need a certificate.
    pub fn client_certificate(&self) -> Option<(PathBuf, PathBuf)> {
        let tls = &self.config.tls;
        let files = tls.cert_file.clone().zip(tls.key_file.clone());
        files.filter(|_| tls.auth_clients == AuthClients::Yes)
    }
}
