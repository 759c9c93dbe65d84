//! Reads all keys of a running Redis: SCAN, then each by its type, with what is left of its time.
//!
//! Keys that are written meanwhile come as they were before or after; a long list that moves may come with gaps, so its writers are to
//! stand still.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use rkv_resp::frame::write_request;
use rkv_resp::{Reply, ReplyLimits, ReplyParser};
use rkv_tls::client::Files;
use rkv_tls::rustls::pki_types::ServerName;
use rkv_tls::rustls::{CertificateError, ClientConnection, Error, StreamOwned};

use super::super::export::Progress;
use super::super::failure::{Failure, Kind};
use super::sending::Sending;
use rkv_api::records::by_command::{Kind as Type, Reading, Stop, text};
use rkv_api::records::{Content, PIECE_BYTES, Record};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// A server that says nothing for so long has stopped answering.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// Keys that are looked at together.
const KEYS: usize = 500;
/// Parts of a collection that are read at once.
const PARTS: usize = 500;
/// How often a key is read anew that becomes something else meanwhile.
const TRIES: usize = 8;

/// Keys that were left out.
pub(super) struct Skipped {
    pub(super) count: u64,
    /// One of them.
    pub(super) first: String,
}

/// `redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE]`, taken apart.
#[derive(Debug, PartialEq)]
pub(super) struct Address {
    /// It began with `rediss://`.
    is_tls: bool,
    host: String,
    user: Option<String>,
    pub(super) password: Option<String>,
    database: u32,
}

impl Address {
    /// Errors quote no part of `url`: a misplaced password could be anywhere in it.
    pub(super) fn parse(url: &str) -> Result<Address, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" => false,
            "rediss" => true,
            _ => return Err("it begins with redis://, or with rediss:// for TLS".to_owned()),
        };
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(login), rest),
            None => (None, rest),
        };
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = match database {
            "" => 0,
            number => number.parse().map_err(|_| "its database is not a number")?,
        };
        let port = host.rsplit_once(':').map(|(_, port)| port);
        let port = port.filter(|port| !port.ends_with(']'));
        if host.contains('?') {
            return Err("query parameters are not supported".to_owned());
        }
        if port.is_some_and(|port| port.parse::<u16>().is_err()) {
            return Err("its port is not a number up to 65535".to_owned());
        }
        let host = match (host, port.is_some()) {
            ("", _) => return Err("it names no host".to_owned()),
            (host, true) => host.to_owned(),
            (host, false) => format!("{host}:6379"),
        };
        let (user, password) = match login.map(|it| it.split_once(':').unwrap_or((it, ""))) {
            Some((user, password)) => (decoded(user)?, decoded(password)?),
            None => (None, None),
        };
        Ok(Address {
            is_tls,
            host,
            user,
            password,
            database,
        })
    }

    /// The host as a certificate names it.
    fn name(&self) -> &str {
        let host = self.host.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// What stands for other characters as `%40`; nothing is none.
fn decoded(text: &str) -> Result<Option<String>, String> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, behind @ ..] = rest {
        let (byte, behind) = match (first, behind) {
            (b'%', [high, low, behind @ ..]) => {
                let digits = [*high, *low];
                let digits = std::str::from_utf8(&digits).ok();
                let byte = digits.and_then(|it| u8::from_str_radix(it, 16).ok());
                (byte.ok_or("a % is followed by two digits")?, behind)
            }
            (b'%', _) => return Err("a % is followed by two digits".to_owned()),
            (byte, behind) => (*byte, behind),
        };
        bytes.push(byte);
        rest = behind;
    }
    let text = String::from_utf8(bytes).map_err(|_| "its login is no UTF-8")?;
    Ok(Some(text).filter(|it| !it.is_empty()))
}

/// Plain, or over TLS.
trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// Why a connection failed, and which flag helps.
fn why(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|it| it.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    let advice = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "; --redis-ca-file names the file of the one who signed it"
        }
        Error::InvalidCertificate(CertificateError::Other(_)) => {
            ", or name its own file with --redis-ca-file"
        }
        Error::AlertReceived(_) => {
            "; --redis-cert-file and --redis-key-file show it a certificate of one's own"
        }
        _ => "",
    };
    rkv_tls::why(error) + advice
}

/// A connection over TLS, once the server has shown who it is.
fn secured(
    address: &Address,
    files: &Files,
    mut stream: TcpStream,
) -> Result<Box<dyn Stream>, Failure> {
    let refused = |why: String| {
        let text = format!(
            "no connection over TLS to the Redis at {}: {why}",
            address.host
        );
        Failure::new(Kind::Unreachable, "tls", text)
    };
    let config = files
        .config()
        .map_err(|why| Failure::usage(why.to_string()))?;
    let name = ServerName::try_from(address.name().to_owned());
    let name = name.map_err(|why| refused(why.to_string()))?;
    let connection = ClientConnection::new(config, name);
    let mut connection = connection.map_err(|why| refused(rkv_tls::why(&why)))?;
    while connection.is_handshaking() {
        let done = connection.complete_io(&mut stream);
        done.map_err(|error| refused(why(&error)))?;
    }
    Ok(Box::new(StreamOwned::new(connection, stream)))
}

/// A connection to a Redis.
struct Redis {
    host: String,
    stream: Box<dyn Stream>,
    input: BytesMut,
    parser: ReplyParser,
}

impl Redis {
    fn connect(address: &Address, files: &Files) -> Result<Redis, Failure> {
        let host = address.host.clone();
        let unreachable = |why: io::Error| {
            let text = format!("cannot reach the Redis at {host}: {why}");
            Failure::new(Kind::Unreachable, "connect", text)
        };
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        let mut connected = None;
        for place in host.to_socket_addrs().map_err(unreachable)? {
            match TcpStream::connect_timeout(&place, CONNECT_WITHIN) {
                Ok(stream) => {
                    connected = Some(stream);
                    break;
                }
                Err(why) => last = why,
            }
        }
        let stream = connected.ok_or(last).map_err(unreachable)?;
        let within = Some(ANSWER_WITHIN);
        stream.set_read_timeout(within).map_err(unreachable)?;
        stream.set_write_timeout(within).map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        let stream = match address.is_tls {
            true => secured(address, files, stream)?,
            false => Box::new(stream),
        };
        let mut redis = Redis {
            host: host.clone(),
            stream,
            input: BytesMut::new(),
            parser: ReplyParser::new(ReplyLimits::default()),
        };
        let login = [&address.user, &address.password];
        let login: Vec<&str> = login.into_iter().flatten().map(String::as_str).collect();
        if address.password.is_some() {
            redis.say(&[&["AUTH"][..], &login].concat())?;
        }
        if address.database != 0 {
            redis.say(&["SELECT", &address.database.to_string()])?;
        }
        Ok(redis)
    }

    /// Says something that is not to be refused.
    fn say(&mut self, words: &[&str]) -> Result<Reply, Failure> {
        let words = words
            .iter()
            .map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let reply = self.ask(&[words.collect()])?.pop().unwrap_or(Reply::Null);
        match reply {
            Reply::Error(text) => {
                // The error for an unknown command goes on to quote its arguments, AUTH's too.
                let text = text.split(", with args").next().unwrap_or(&text);
                let text = format!("the Redis at {} says: {text}", self.host);
                Err(Failure::new(Kind::Refused, "redis", text))
            }
            reply => Ok(reply),
        }
    }

    /// Sends commands together, and returns their replies.
    fn ask(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>, Failure> {
        let mut out = BytesMut::new();
        for command in commands {
            let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
            write_request(&words, &mut out);
        }
        let written = self.stream.write_all(&out);
        let written = written.and_then(|()| self.stream.flush());
        written.map_err(|error| self.lost(why(&error)))?;
        let mut replies = Vec::with_capacity(commands.len());
        let mut chunk = vec![0; 64 << 10];
        while replies.len() < commands.len() {
            let reply = self.parser.next(&mut self.input);
            let reply = reply.map_err(|why| self.lost(why))?;
            match reply {
                Some(reply) => replies.push(reply),
                None => match self.stream.read(&mut chunk) {
                    Ok(0) => return Err(self.lost("it closed the connection")),
                    Ok(length) => self.input.extend_from_slice(&chunk[..length]),
                    Err(error) => return Err(self.lost(why(&error))),
                },
            }
        }
        Ok(replies)
    }

    fn lost(&self, why: impl std::fmt::Display) -> Failure {
        let text = format!("lost the connection to the Redis at {}: {why}", self.host);
        Failure::new(Kind::Unreachable, "connection", text)
    }

    /// Sends all pieces of a key; `first` is the reply to the first question about it.
    fn send_key(
        &mut self,
        (key, kind, ends_ms): (&Bytes, Type, Option<u64>),
        first: &Reply,
        sending: &mut Sending,
    ) -> Result<Result<(), Stop>, Failure> {
        let mut record = Record {
            key: key.clone(),
            content: Content::Nothing,
            ends_ms,
            continues: false,
        };
        let (mut reading, mut reply) = (Reading::begin(kind, false), first.clone());
        loop {
            let (content, next) = match reading.take(&reply, PARTS) {
                Ok(piece) => piece,
                Err(stop) => return Ok(Err(stop)),
            };
            match record.content {
                Content::Nothing => record.content = content,
                _ => record.content.append(content),
            }
            let is_last = next.is_none();
            if is_last || record.content.bytes() >= PIECE_BYTES {
                let behind = Record {
                    key: key.clone(),
                    content: Content::Nothing,
                    ends_ms,
                    continues: true,
                };
                for piece in std::mem::replace(&mut record, behind).in_pieces() {
                    let mut line = Vec::new();
                    piece.write_line(&mut line);
                    sending.push(None, &line)?;
                }
            }
            match next {
                None => return Ok(Ok(())),
                Some(next) => reading = next,
            }
            let command = reading.command(key, PARTS);
            reply = self.ask(&[command])?.pop().unwrap_or(Reply::Null);
        }
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

fn command(name: &'static str, key: &Bytes) -> Vec<Bytes> {
    vec![Bytes::from_static(name.as_bytes()), key.clone()]
}

/// Sends all keys of the Redis at `address`.
pub(super) fn read(
    address: &Address,
    files: &Files,
    sending: &mut Sending,
    progress: &mut Progress,
) -> Result<Option<Skipped>, Failure> {
    let mut redis = Redis::connect(address, files)?;
    let (mut cursor, mut skipped) = ("0".to_owned(), None::<Skipped>);
    loop {
        let page = redis.say(&["SCAN", &cursor, "COUNT", &KEYS.to_string()])?;
        let (next, keys) = match &page {
            Reply::Array(page) => match &page[..] {
                [next, Reply::Array(keys)] => (text(next), keys),
                _ => return Err(redis.lost("SCAN is answered with something else")),
            },
            _ => return Err(redis.lost("SCAN is answered with something else")),
        };
        let keys: Vec<Bytes> = keys.iter().filter_map(text).collect();
        // However many SCAN returns, their values are held for a few at once.
        for keys in keys.chunks(32) {
            read_keys(&mut redis, keys, sending, &mut skipped)?;
            progress.at(sending.sent().keys, sending.sent().bytes);
        }
        cursor = String::from_utf8_lossy(&next.unwrap_or_default()).into_owned();
        if cursor == "0" || cursor.is_empty() {
            return Ok(skipped);
        }
    }
}

fn read_keys(
    redis: &mut Redis,
    keys: &[Bytes],
    sending: &mut Sending,
    skipped: &mut Option<Skipped>,
) -> Result<(), Failure> {
    let mut left: Vec<Bytes> = keys.to_vec();
    for _ in 0..TRIES {
        let looks = left
            .iter()
            .flat_map(|key| [command("TYPE", key), command("PTTL", key)]);
        let looks: Vec<_> = looks.collect();
        let (replies, now_ms) = (redis.ask(&looks)?, now_ms());
        let mut known = Vec::new();
        for (key, replies) in left.drain(..).zip(replies.chunks(2)) {
            let ends_ms = match replies.get(1) {
                Some(Reply::Integer(left_ms @ 0..)) => Some(now_ms + left_ms.unsigned_abs()),
                _ => None,
            };
            match Type::of(&replies[0]) {
                Some(kind) => known.push((key, kind, ends_ms)),
                None if text(&replies[0]).is_some_and(|it| it == "none") => {}
                None => {
                    let first = key.escape_ascii().to_string();
                    skipped.get_or_insert(Skipped { count: 0, first }).count += 1;
                }
            }
        }
        let firsts = known
            .iter()
            .map(|(key, kind, _)| Reading::begin(*kind, false).command(key, PARTS));
        let replies = redis.ask(&firsts.collect::<Vec<_>>())?;
        for ((key, kind, ends_ms), first) in known.into_iter().zip(replies) {
            match redis.send_key((&key, kind, ends_ms), &first, sending)? {
                Ok(()) => {}
                Err(Stop::Changed) => left.push(key),
                Err(Stop::Refused(text)) => {
                    let text = format!(
                        "the Redis at {} says of key '{}': {text}",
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
        "key '{}' changes its type all the time",
        left[0].escape_ascii()
    );
    Err(Failure::new(Kind::Refused, "redis", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a password with an @ in it, or a server on another port, cannot be named.
    #[test]
    fn addresses_are_those_of_redis_clients() {
        let address = |host: &str, login: [Option<&str>; 2], database| {
            let [user, password] = login.map(|it| it.map(str::to_owned));
            Ok(Address {
                is_tls: false,
                host: host.to_owned(),
                user,
                password,
                database,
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
