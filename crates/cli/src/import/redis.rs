//! Reads all keys of a running Redis server: SCAN, then each key's type, TTL and value.
//!
//! The result is not a snapshot. A key that is written during the import is read in its old or its
//! new state. A long list that changes while it is read may have gaps, so its writers should be
//! paused.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use rkv_api::records::by_command::{KeyReader, Kind as Type, ReadError, text};
use rkv_api::records::{Content, MAX_CHUNK_BYTES, Record};
use rkv_resp::Reply;
use rkv_resp::client::Client;
use rkv_tls::client::Files;
use rkv_tls::rustls::pki_types::ServerName;
use rkv_tls::rustls::{CertificateError, ClientConnection, Error, StreamOwned};
use serde_json::json;

use super::now_ms;
use super::scan::Destination;
use crate::export::Progress;
use crate::failure::{Failure, Kind};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for each read from and write to the server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The COUNT argument of SCAN.
const SCAN_COUNT: usize = 500;
/// The number of collection elements requested per command.
const ELEMENTS_PER_READ: usize = 500;
/// Maximum attempts to read a key whose type keeps changing.
const MAX_ATTEMPTS: usize = 8;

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
pub(super) fn describe_error(error: &io::Error) -> String {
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
    let mut connection = connection.map_err(|error| refused(rkv_tls::error(&error)))?;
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
         RKV_IMPORT_PASSWORD"
    );
    Failure::with(
        Kind::Refused,
        "redis",
        text,
        json!({"authentication": true}),
    )
}

/// Connects without logging in. Returns the stream, and its socket for changing `timeout`.
pub(super) fn open(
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

/// A connection to a Redis server.
pub(super) struct Redis {
    host: String,
    client: Client<Box<dyn Stream>>,
}

impl Redis {
    pub(super) fn connect(address: &Address, files: &Files) -> Result<Redis, Failure> {
        let (stream, _) = open(address, files, RESPONSE_TIMEOUT)?;
        let mut redis = Redis {
            host: address.host.clone(),
            client: Client::new(stream),
        };
        let login = [&address.user, &address.password];
        let login: Vec<&str> = login.into_iter().flatten().map(String::as_str).collect();
        if address.password.is_some() {
            redis.call(&[&["AUTH"][..], &login].concat())?;
        }
        if address.database != 0 {
            redis.call(&["SELECT", &address.database.to_string()])?;
        }
        Ok(redis)
    }

    /// Sends one command. Fails if the reply is an error.
    pub(super) fn call(&mut self, words: &[&str]) -> Result<Reply, Failure> {
        let reply = self.client.call(words);
        match reply.map_err(|error| self.lost(describe_error(&error)))? {
            Reply::Error(text) => Err(rejection(&self.host, &text)),
            reply => Ok(reply),
        }
    }

    /// Sends commands as one pipeline and returns their replies.
    fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>, Failure> {
        let replies = self.client.pipeline(commands);
        replies.map_err(|error| self.lost(describe_error(&error)))
    }

    fn lost(&self, cause: impl std::fmt::Display) -> Failure {
        let host = &self.host;
        let text = format!("lost the connection to the Redis server at {host}: {cause}");
        Failure::new(Kind::Unreachable, "connection", text)
    }

    /// Runs the first two reads of each key, each in one pipeline. They suffice for a small hash and
    /// its field TTLs. Returns each key's replies with their times.
    fn prefetch(
        &mut self,
        keys: &[(Bytes, Type, Option<u64>)],
    ) -> Result<Vec<Vec<(Reply, u64)>>, Failure> {
        let begin = |kind: &Type| KeyReader::begin(*kind, false);
        let firsts = keys.iter();
        let firsts = firsts.map(|(key, kind, _)| begin(kind).command(key, ELEMENTS_PER_READ));
        let (firsts, first_ms) = (self.pipeline(&Vec::from_iter(firsts))?, now_ms());
        let (mut replies, mut continued, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
        for ((key, kind, _), first) in keys.iter().zip(firsts) {
            if let Ok((_, Some(next))) = begin(kind).take(&first, ELEMENTS_PER_READ, first_ms) {
                continued.push(replies.len());
                seconds.push(next.command(key, ELEMENTS_PER_READ));
            }
            replies.push(vec![(first, first_ms)]);
        }
        let (seconds, second_ms) = (self.pipeline(&seconds)?, now_ms());
        for (at, second) in continued.into_iter().zip(seconds) {
            replies[at].push((second, second_ms));
        }
        Ok(replies)
    }

    /// Reads the rest of a key, after its prefetched replies, and sends all its chunks.
    fn send_key(
        &mut self,
        (key, kind, ends_ms): (&Bytes, Type, Option<u64>),
        prefetched: Vec<(Reply, u64)>,
        to: &mut Destination,
    ) -> Result<Result<(), ReadError>, Failure> {
        let mut record = Record {
            key: key.clone(),
            content: Content::Nothing,
            ends_ms,
            continues: false,
        };
        let (mut reading, mut prefetched) = (KeyReader::begin(kind, false), prefetched.into_iter());
        loop {
            let (reply, reply_ms) = match prefetched.next() {
                Some(reply) => reply,
                None => {
                    let command = reading.command(key, ELEMENTS_PER_READ);
                    let reply = self.pipeline(&[command])?.pop();
                    (reply.unwrap_or(Reply::Null), now_ms())
                }
            };
            let (content, next) = match reading.take(&reply, ELEMENTS_PER_READ, reply_ms) {
                Ok(piece) => piece,
                Err(stop) => return Ok(Err(stop)),
            };
            match record.content {
                Content::Nothing => record.content = content,
                _ => record.content.append(content),
            }
            let is_last = next.is_none();
            if is_last || record.content.bytes() >= MAX_CHUNK_BYTES {
                let behind = Record {
                    key: key.clone(),
                    content: Content::Nothing,
                    ends_ms,
                    continues: true,
                };
                to.push(std::mem::replace(&mut record, behind))?;
            }
            match next {
                None => return Ok(Ok(())),
                Some(next) => reading = next,
            }
        }
    }
}

fn command(name: &'static str, key: &Bytes) -> Vec<Bytes> {
    vec![Bytes::from_static(name.as_bytes()), key.clone()]
}

/// Sends all keys of the selected database.
pub(super) fn read(
    redis: &mut Redis,
    to: &mut Destination,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut cursor = "0".to_owned();
    loop {
        let page = redis.call(&["SCAN", &cursor, "COUNT", &SCAN_COUNT.to_string()])?;
        let (next, keys) = match &page {
            Reply::Array(page) => match &page[..] {
                [next, Reply::Array(keys)] => (text(next), keys),
                _ => return Err(redis.lost("unexpected reply to SCAN")),
            },
            _ => return Err(redis.lost("unexpected reply to SCAN")),
        };
        let keys: Vec<Bytes> = keys.iter().filter_map(text).collect();
        // Bound memory use, however many keys SCAN returns.
        for keys in keys.chunks(32) {
            read_keys(redis, keys, to)?;
            progress.at(to.sent().keys, to.sent().bytes);
        }
        cursor = String::from_utf8_lossy(&next.unwrap_or_default()).into_owned();
        if cursor == "0" || cursor.is_empty() {
            return Ok(());
        }
    }
}

fn read_keys(redis: &mut Redis, keys: &[Bytes], to: &mut Destination) -> Result<(), Failure> {
    let mut left: Vec<Bytes> = keys.to_vec();
    for _ in 0..MAX_ATTEMPTS {
        let probes = left
            .iter()
            .flat_map(|key| [command("TYPE", key), command("PTTL", key)]);
        let probes: Vec<_> = probes.collect();
        let (replies, now_ms) = (redis.pipeline(&probes)?, now_ms());
        let mut typed_keys = Vec::new();
        for (key, replies) in left.drain(..).zip(replies.chunks(2)) {
            let ends_ms = match replies.get(1) {
                Some(Reply::Integer(left_ms @ 0..)) => Some(now_ms + left_ms.unsigned_abs()),
                _ => None,
            };
            if let Reply::Error(text) = &replies[0] {
                let failure = rejection(&redis.host, text);
                return Err(failure.about(&format!("key '{}'", key.escape_ascii()), None));
            }
            match Type::of(&replies[0]) {
                Some(kind) => typed_keys.push((key, kind, ends_ms)),
                None if text(&replies[0]).is_some_and(|it| it == "none") => {}
                None => to.skip(&key, &text(&replies[0]).unwrap_or_default()),
            }
        }
        let replies = redis.prefetch(&typed_keys)?;
        for ((key, kind, ends_ms), prefetched) in typed_keys.into_iter().zip(replies) {
            match redis.send_key((&key, kind, ends_ms), prefetched, to)? {
                Ok(()) => {}
                Err(ReadError::Changed) => left.push(key),
                Err(ReadError::Refused(text)) => {
                    let text = format!(
                        "the Redis server at {} failed to read key '{}': {text}",
                        redis.host,
                        key.escape_ascii()
                    );
                    return Err(Failure::new(Kind::Refused, "redis", text));
                }
            }
        }
        if left.is_empty() {
            return Ok(());
        }
    }
    let text = format!(
        "key '{}' kept changing its type during the import",
        left[0].escape_ascii()
    );
    Err(Failure::new(Kind::Refused, "redis", text))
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
