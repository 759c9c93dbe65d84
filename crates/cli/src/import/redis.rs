//! Connections to the Redis server that an import reads from.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::client::{Client, encode};
use rkv_tls::client::Files;
use rkv_tls::rustls::pki_types::ServerName;
use rkv_tls::rustls::{CertificateError, ClientConnection, Error, StreamOwned};
use serde_json::json;

use crate::failure::{Failure, Kind};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for each read from and write to a server that is scanned.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a command to a server that is followed, outside the cut-over.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
/// The `reason` of a failure that a new connection to a followed server may overcome.
pub(super) const DISCONNECTED: &str = "source_disconnected";

/// A parsed `redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE]` URL.
#[derive(Debug, PartialEq)]
pub(super) struct Address {
    /// Whether the scheme is `rediss://`.
    is_tls: bool,
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) database: u32,
    /// Whether the URL names the database.
    pub(super) has_database: bool,
}

impl Address {
    /// Errors quote no part of `url`: a misplaced password could be anywhere in it.
    pub(super) fn parse(url: &str) -> Result<Address, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" => false,
            "rediss" => true,
            _ => return Err("the scheme must be redis://, or rediss:// for TLS".to_owned()),
        };
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(login), rest),
            None => (None, rest),
        };
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let has_database = !database.is_empty();
        let database = match database {
            "" => 0,
            number => number.parse().map_err(|_| "the database is not a number")?,
        };
        let port = host.rsplit_once(':').map(|(_, port)| port);
        let port = port.filter(|port| !port.ends_with(']'));
        if host.contains('?') {
            return Err("query parameters are not supported".to_owned());
        }
        if port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return Err("the port is not a number up to 65535".to_owned());
        }
        let host = match (host, port.is_some()) {
            ("", _) => return Err("the host is missing".to_owned()),
            (host, true) => host.to_owned(),
            (host, false) => format!("{host}:6379"),
        };
        let (user, password) = match login.map(|it| it.split_once(':').unwrap_or((it, ""))) {
            Some((user, password)) => (percent_decode(user)?, percent_decode(password)?),
            None => (None, None),
        };
        Ok(Address {
            is_tls,
            host,
            user,
            password,
            database,
            has_database,
        })
    }

    /// Returns the host without port or brackets, as it appears in a certificate.
    fn name(&self) -> &str {
        let host = self.host.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// Decodes percent-encoding, such as `%40`. Returns `None` for an empty string.
fn percent_decode(text: &str) -> Result<Option<String>, String> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, behind @ ..] = rest {
        let (byte, behind) = match (first, behind) {
            (b'%', [high, low, behind @ ..]) => {
                let digits = [*high, *low];
                let digits = std::str::from_utf8(&digits).ok();
                let byte = digits.and_then(|it| u8::from_str_radix(it, 16).ok());
                (byte.ok_or("% must be followed by two hex digits")?, behind)
            }
            (b'%', _) => return Err("% must be followed by two hex digits".to_owned()),
            (byte, behind) => (*byte, behind),
        };
        bytes.push(byte);
        rest = behind;
    }
    let text = String::from_utf8(bytes).map_err(|_| "the credentials are not valid UTF-8")?;
    Ok(Some(text).filter(|it| !it.is_empty()))
}

/// A plaintext or TLS connection.
pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// Describes a connection error. For TLS errors, adds the flag that may fix it.
fn describe_error(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|it| it.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    let advice = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "; specify the CA certificate with --redis-ca-file"
        }
        Error::InvalidCertificate(CertificateError::Other(_)) => {
            ", or pass the certificate itself to --redis-ca-file"
        }
        Error::AlertReceived(_) => {
            "; specify a client certificate with --redis-cert-file and --redis-key-file"
        }
        _ => "",
    };
    rkv_tls::why(error) + advice
}

/// Performs the TLS handshake and verifies the server's certificate.
fn connect_tls(
    address: &Address,
    files: &Files,
    mut stream: TcpStream,
) -> Result<Box<dyn Stream>, Failure> {
    let refused = |reason: String| {
        let text = format!(
            "TLS connection to the Redis server at {} failed: {reason}",
            address.host
        );
        Failure::new(Kind::Unreachable, "tls", text)
    };
    let config = files
        .config()
        .map_err(|error| Failure::usage(error.to_string()))?;
    let name = ServerName::try_from(address.name().to_owned());
    let name = name.map_err(|error| refused(error.to_string()))?;
    let connection = ClientConnection::new(config, name);
    let mut connection = connection.map_err(|error| refused(rkv_tls::why(&error)))?;
    while connection.is_handshaking() {
        let done = connection.complete_io(&mut stream);
        done.map_err(|error| refused(describe_error(&error)))?;
    }
    Ok(Box::new(StreamOwned::new(connection, stream)))
}

/// Returns the failure for an error reply of the Redis server at `host`.
pub(super) fn rejection(host: &str, reply: &str) -> Failure {
    // The error for an unknown command quotes its arguments, which may be a password.
    let reply = reply.split(", with args").next().unwrap_or(reply);
    let (reply, starts) = (reply.trim_end_matches('.'), |code| reply.starts_with(code));
    let problem = if starts("NOAUTH") {
        "requires a password"
    } else if starts("WRONGPASS") || starts("ERR invalid password") {
        "rejected the user name or password"
    } else {
        let text = format!("the Redis server at {host} replied: {reply}");
        return Failure::new(Kind::Refused, "redis", text);
    };
    let text = format!(
        "the Redis server at {host} {problem} ({reply}): see --redis-password-file or \
         RKV_IMPORT_PASSWORD, and name an ACL user as in redis://USER@HOST"
    );
    Failure::with(
        Kind::Refused,
        "redis",
        text,
        json!({"authentication": true}),
    )
}

/// Connects without logging in. Returns the stream, and its socket for changing `timeout`.
fn open(
    address: &Address,
    files: &Files,
    timeout: Duration,
) -> Result<(Box<dyn Stream>, TcpStream), Failure> {
    let host = address.host.clone();
    let unreachable = |error: io::Error| {
        let text = format!("cannot reach the Redis server at {host}: {error}");
        Failure::new(Kind::Unreachable, "connect", text)
    };
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    let mut connected = None;
    for socket_address in host.to_socket_addrs().map_err(unreachable)? {
        match TcpStream::connect_timeout(&socket_address, CONNECT_TIMEOUT) {
            Ok(stream) => {
                connected = Some(stream);
                break;
            }
            Err(error) => last = error,
        }
    }
    let stream = connected.ok_or(last).map_err(unreachable)?;
    let timeout = Some(timeout);
    stream.set_read_timeout(timeout).map_err(unreachable)?;
    stream.set_write_timeout(timeout).map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let socket = stream.try_clone().map_err(unreachable)?;
    let stream = match address.is_tls {
        true => connect_tls(address, files, stream)?,
        false => Box::new(stream),
    };
    Ok((stream, socket))
}

/// Returns the failure for a broken or silent connection to the source at `host`.
pub(super) fn disconnected(host: &str, error: &io::Error) -> Failure {
    let cause = match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it does not respond".to_owned(),
        _ => describe_error(error),
    };
    let text = format!("lost the connection to the Redis server at {host}: {cause}");
    Failure::new(Kind::Unreachable, DISCONNECTED, text)
}

/// Returns the failure for an error reply that the source gives only for a while.
pub(super) fn unavailable(host: &str, error: &str) -> Option<Failure> {
    let is_temporary = ["LOADING ", "BUSY ", "NOMASTERLINK "]
        .iter()
        .any(|it| error.starts_with(it));
    is_temporary.then(|| disconnected(host, &io::Error::other(error)))
}

/// Splits a command line at its spaces.
pub(super) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ')
        .map(|it| Bytes::from(it.to_owned()))
        .collect()
}

/// The way in which an import reads from a server. It decides timeouts and failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Reads all keys once, and fails if the connection is lost.
    Scan,
    /// Replicates, and reconnects after a failure with the reason [`DISCONNECTED`].
    Follow,
}

impl Mode {
    fn timeout(self) -> Duration {
        match self {
            Mode::Scan => SCAN_TIMEOUT,
            Mode::Follow => FOLLOW_TIMEOUT,
        }
    }
}

/// The server that an import reads from.
pub(super) struct Endpoint {
    pub(super) address: Address,
    /// The files for TLS.
    pub(super) files: Files,
    pub(super) mode: Mode,
}

impl Endpoint {
    pub(super) fn host(&self) -> &str {
        &self.address.host
    }

    /// Opens a connection without logging in. Returns its stream, and its socket for timeouts.
    pub(super) fn open(&self) -> Result<(Box<dyn Stream>, TcpStream), Failure> {
        open(&self.address, &self.files, self.mode.timeout()).map_err(|it| match it.kind {
            Kind::Unreachable if self.mode == Mode::Follow => {
                Failure::new(Kind::Unreachable, DISCONNECTED, it.message)
            }
            _ => it,
        })
    }

    /// Returns the AUTH command, if there is a password.
    pub(super) fn login(&self) -> Option<Vec<&str>> {
        let Address { user, password, .. } = &self.address;
        let words = ["AUTH"].into_iter().chain(user.as_deref());
        Some(words.chain([password.as_deref()?]).collect())
    }
}

/// A logged-in connection. After a timeout it can only send.
pub(super) struct Redis {
    pub(super) host: String,
    mode: Mode,
    client: Client<Box<dyn Stream>>,
    socket: TcpStream,
    /// Replaces the usual timeout.
    pub(super) deadline: Option<Instant>,
}

impl Redis {
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Redis, Failure> {
        let (stream, socket) = endpoint.open()?;
        let mut redis = Redis {
            host: endpoint.host().to_owned(),
            mode: endpoint.mode,
            client: Client::new(stream),
            socket,
            deadline: None,
        };
        if let Some(login) = endpoint.login() {
            redis.call(&login)?;
        }
        Ok(redis)
    }

    /// Returns the replies to commands, which may be errors.
    pub(super) fn pipeline<A: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[A]>],
    ) -> Result<Vec<Reply>, Failure> {
        let left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        let timeout = self.deadline.map_or(self.mode.timeout(), left);
        let timeout = timeout.max(Duration::from_millis(1));
        let set = self.socket.set_read_timeout(Some(timeout));
        let replies = set.and_then(|()| self.client.pipeline(commands));
        replies.map_err(|error| self.lost(&error))
    }

    /// Returns the reply to a command. Fails if it is an error.
    pub(super) fn call(&mut self, command: &[impl AsRef<[u8]>]) -> Result<Reply, Failure> {
        match self.pipeline(&[command])?.pop().unwrap_or(Reply::Null) {
            Reply::Error(text) => {
                let temporary =
                    unavailable(&self.host, &text).filter(|_| self.mode == Mode::Follow);
                Err(temporary.unwrap_or_else(|| rejection(&self.host, &text)))
            }
            reply => Ok(reply),
        }
    }

    /// Sends a command without waiting for its reply, and ignores a failure.
    pub(super) fn send_only(&mut self, command: Vec<Bytes>) {
        let _ = self.client.send(&encode(&[command]));
    }

    /// Returns the failure for a connection that cannot be used any longer.
    pub(super) fn lost(&self, error: &io::Error) -> Failure {
        if self.mode == Mode::Follow {
            return disconnected(&self.host, error);
        }
        let (host, cause) = (&self.host, describe_error(error));
        let text = format!("lost the connection to the Redis server at {host}: {cause}");
        Failure::new(Kind::Unreachable, "connection", text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_redis_urls() {
        let address = |host: &str, login: [Option<&str>; 2], database| {
            let [user, password] = login.map(|it| it.map(str::to_owned));
            Ok(Address {
                is_tls: false,
                host: host.to_owned(),
                user,
                password,
                database,
                has_database: database != 0,
            })
        };
        for (url, expected) in [
            (
                "redis://localhost",
                address("localhost:6379", [None, None], 0),
            ),
            ("redis://[::1]", address("[::1]:6379", [None, None], 0)),
            (
                "redis://[::1]:7000/2",
                address("[::1]:7000", [None, None], 2),
            ),
            (
                "redis://:p%40ss@h:1/",
                address("h:1", [None, Some("p@ss")], 0),
            ),
            (
                "redis://ann:a:b@h:1/3",
                address("h:1", [Some("ann"), Some("a:b")], 3),
            ),
        ] {
            assert_eq!(Address::parse(url), expected, "{url}");
        }
        let secure = Address::parse("REDISS://[::1]:7000").unwrap();
        assert!(secure.is_tls && secure.name() == "::1");
        for wrong in [
            "localhost:6379",
            "http://h",
            "redis://",
            "redis://h/x",
            "redis://a%4@h",
        ] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn url_errors_do_not_quote_the_password() {
        for url in [
            "redis://h/0?password=hunter2",
            "redis://h?password=hunter2",
            "redis://:hunter2",
            "redis://ann:hunter2/0",
        ] {
            let error = Address::parse(url).unwrap_err();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
