//! Chooses the node that a command contacts, and the credentials that its configuration provides.
//!
//! The address is the first of: `--node`, that of `--config`, `RKV_NODE`, that of `RKV_CONFIG`, a
//! node at the default address, that of the package's file and the node's environment variables.
//!
//! **Invariant:** unless `--config` names it, a configuration never makes a command fail, and its
//! credentials go only to its own node.

#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rkv_config::http_access::HttpAccess;
use rkv_config::{Secret, Sources, keys};
use rkv_tls::Source;
use rkv_tls::client::Files;

use crate::Global;
use crate::failure::Failure;

/// The port of the default `listen.http`.
pub(crate) const DEFAULT_HTTP_PORT: u16 = 8098;
/// The default `listen.http`.
const DEFAULT_ADDRESS: &str = "127.0.0.1:8098";
/// The configuration file of the Debian package.
const PACKAGED_CONFIG: &str = "/etc/rkv/rkv.toml";
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// The node to contact. Flags and environment variables override its credentials.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endpoint {
    pub(crate) url: String,
    pub(crate) token: Option<Secret>,
    pub(crate) files: Files,
    /// Says which configuration was used, or why it was not.
    pub(crate) hint: Option<String>,
}

/// What the choice depends on, besides the flags.
struct Host<'a> {
    environment: Vec<(String, String)>,
    packaged_config: &'a Path,
    /// Returns the address at which a node with the default configuration accepts connections.
    find_default_node: fn() -> Option<String>,
}

/// Returns the endpoint for these flags. Fails if `--config` names an unusable file.
pub(crate) fn resolve(global: &Global) -> Result<Endpoint, Failure> {
    let host = Host {
        environment: Sources::here(None, Vec::new()).environment,
        packaged_config: Path::new(PACKAGED_CONFIG),
        find_default_node,
    };
    choose(global, &host)
}

fn choose(global: &Global, host: &Host<'_>) -> Result<Endpoint, Failure> {
    let named_node = global.node_url.as_deref().map(str::trim);
    let named_node = named_node.filter(|node| !node.is_empty());
    if !global.explicit.config {
        let named_file = global.config.as_deref();
        let named_file = named_file.filter(|path| !path.as_os_str().is_empty());
        return Ok(choose_implicitly(named_node, named_file, host));
    }
    let access = HttpAccess::load(&host.sources(global.config.clone()))?;
    let url = match named_node.filter(|_| global.explicit.node) {
        Some(node) => complete_url(node, access.scheme()),
        None => access.url(),
    };
    Ok(Endpoint::configured(url, &access, global.config.as_deref()))
}

/// Chooses without `--config`. `named_file` is the value of `RKV_CONFIG`.
fn choose_implicitly(
    named_node: Option<&str>,
    named_file: Option<&Path>,
    host: &Host<'_>,
) -> Endpoint {
    let loaded = host.load(named_file);
    if let Some(node) = named_node {
        let url = complete_url(node, "http");
        return match loaded {
            Ok((access, file)) if access.is_at(authority(&url)) => {
                let url = complete_url(node, access.scheme());
                let mut endpoint = Endpoint::configured(url, &access, file);
                // A URL keeps the system's trust store: `tls.ca_file` may only sign the clients.
                if node.contains("://") {
                    endpoint.files.authorities = None;
                }
                endpoint
            }
            _ => Endpoint::plain(url, None),
        };
    }
    let default_node = (host.find_default_node)();
    // A node at the default address that the package's file does not describe was started by hand.
    let is_preferred = |access: &HttpAccess| match &default_node {
        Some(address) => named_file.is_some() || access.is_at(address),
        None => true,
    };
    let default_url = format!(
        "http://{}",
        default_node.as_deref().unwrap_or(DEFAULT_ADDRESS)
    );
    match loaded {
        Ok((access, file)) if is_preferred(&access) => {
            Endpoint::configured(access.url(), &access, file)
        }
        Ok(_) => Endpoint::plain(default_url, None),
        Err(reason) => {
            let hint = format!("the node's configuration was not used: {reason}");
            Endpoint::plain(default_url, Some(hint))
        }
    }
}

impl<'a> Host<'a> {
    fn sources(&self, file: Option<PathBuf>) -> Sources {
        Sources {
            file,
            environment: self.environment.clone(),
            sets: Vec::new(),
        }
    }

    /// Reads `named_file`, or else the package's file if it exists. Also returns the file.
    fn load(&self, named_file: Option<&'a Path>) -> Result<(HttpAccess, Option<&'a Path>), String> {
        let path = named_file.unwrap_or(self.packaged_config);
        let file = match std::fs::metadata(path).and_then(|it| check_readable(path, &it)) {
            Ok(()) => Some(path),
            Err(error) if error.kind() == ErrorKind::NotFound && named_file.is_none() => None,
            Err(error) => {
                let remedy = match error.kind() {
                    ErrorKind::PermissionDenied => "; run the command with sudo",
                    _ => "",
                };
                return Err(format!("cannot read {}: {error}{remedy}", path.display()));
            }
        };
        let access = HttpAccess::load(&self.sources(file.map(Path::to_owned)));
        Ok((access.map_err(|error| error.0.join("; "))?, file))
    }
}

/// Also fails for a pipe, which may block or be meant for another reader.
fn check_readable(path: &Path, metadata: &std::fs::Metadata) -> std::io::Result<()> {
    match metadata.is_file() {
        true => std::fs::File::open(path).map(drop),
        false => Err(std::io::Error::other("it is not a regular file")),
    }
}

impl Endpoint {
    fn plain(url: String, hint: Option<String>) -> Endpoint {
        Endpoint {
            url,
            hint,
            ..Endpoint::default()
        }
    }

    /// Returns `url` with the credentials of `access`, which was read from `file`.
    fn configured(url: String, access: &HttpAccess, file: Option<&Path>) -> Endpoint {
        let source = |name, path| Source { name, path };
        let files = Files {
            authorities: access.ca_file().map(|path| source("tls.ca_file", path)),
            own: access.client_certificate().map(|(certificate, key)| {
                (
                    source("tls.cert_file", certificate),
                    source("tls.key_file", key),
                )
            }),
        };
        // The command may have a token of its own.
        let (token, hint) = match access.token() {
            Ok(token) => {
                let hint = |file: &Path| format!("the defaults come from {}", file.display());
                (token, file.map(hint))
            }
            Err(problem) => (None, Some(problem)),
        };
        Endpoint {
            url,
            token,
            files,
            hint,
        }
    }
}

/// Gives `HOST[:PORT]` this scheme and the default port. A URL keeps the port of its scheme, at
/// which a proxy may listen.
fn complete_url(node: &str, scheme: &str) -> String {
    if let Some((scheme, rest)) = node.split_once("://") {
        return format!("{}://{rest}", scheme.to_ascii_lowercase());
    }
    let (address, path) = node.split_at(node.find('/').unwrap_or(node.len()));
    let complete = with_port(address, DEFAULT_HTTP_PORT);
    format!(
        "{scheme}://{}{path}",
        complete.as_deref().unwrap_or(address)
    )
}

/// Returns the host and port of a URL.
fn authority(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

/// Returns `address` as `host:port`, or `None` if it is malformed.
pub(crate) fn with_port(address: &str, default_port: u16) -> Option<String> {
    let complete = match address.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{address}]:{default_port}"),
        Err(_) if address.ends_with(']') || !address.contains(':') => {
            format!("{address}:{default_port}")
        }
        Err(_) => address.to_owned(),
    };
    let (host, port) = keys::address(&complete).ok()?;
    let is_valid = port > 0 && !host.contains(['/', '@']);
    is_valid.then_some(complete)
}

/// Tries the loopback addresses of both IP versions.
fn find_default_node() -> Option<String> {
    let addresses: [SocketAddr; 2] = [
        (Ipv4Addr::LOCALHOST, DEFAULT_HTTP_PORT).into(),
        (Ipv6Addr::LOCALHOST, DEFAULT_HTTP_PORT).into(),
    ];
    // A timeout means that a listener exists, and is overloaded.
    let listens = |address: &SocketAddr| match TcpStream::connect_timeout(address, PROBE_TIMEOUT) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::TimedOut,
    };
    addresses.into_iter().find(listens).map(|it| it.to_string())
}
