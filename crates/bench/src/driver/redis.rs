//! The driver that sends pipelined SET and GET commands over RESP2.
//!
//! When a connection breaks, its in-flight requests fail and the worker connects to the next
//! address.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use rkv_resp::frame::write_request;
use rkv_resp::{Reply, ReplyLimits, ReplyParser};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Call, Failed, Response};
use crate::plan::{BenchError, Plan};

/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed connection attempt, to avoid a busy loop while the target is down.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Free space to reserve in the input buffer before each read. The buffer grows as needed.
const READ_BYTES: usize = 16 << 10;
/// Maximum capacity of the output buffer to retain after a write.
const MAX_RETAINED_BYTES: usize = 1 << 20;

/// The addresses and password of the Redis listeners.
#[derive(Debug, Clone)]
pub(crate) struct Endpoints {
    addresses: Vec<String>,
    password: Option<String>,
    timeout: Duration,
    /// The first server's version from INFO, such as `rkv 0.1.0` or `redis 7.0.15`.
    pub(crate) version: Option<String>,
}

impl Endpoints {
    fn new(plan: &Plan, addresses: &[String]) -> Endpoints {
        Endpoints {
            addresses: addresses.to_vec(),
            password: plan.secret.clone(),
            timeout: plan.timeout,
            version: None,
        }
    }

    /// Checks that every address that a worker starts on replies. A server that hangs still accepts
    /// connections, so connecting alone does not show this.
    pub(crate) async fn open(plan: &Plan, addresses: &[String]) -> Result<Endpoints, BenchError> {
        let mut endpoints = Endpoints::new(plan, addresses);
        for worker in 0..addresses.len().min(plan.workers) {
            let version = endpoints.probe(worker).await?;
            endpoints.version = endpoints.version.or(version);
        }
        Ok(endpoints)
    }

    /// Connects a worker to its address, assigned round-robin. Fails if that is unreachable.
    pub(crate) async fn connection(&self, worker: usize) -> Result<RedisConnection, BenchError> {
        let mut connection = RedisConnection {
            endpoints: self.clone(),
            at: worker,
            stream: None,
            out: BytesMut::new(),
            input: BytesMut::new(),
            parser: ReplyParser::new(ReplyLimits::default()),
        };
        let connected = connection.connect().await;
        connected.map_err(|failed| match failed.kind.as_ref() {
            UNREACHABLE | TIMEOUT => BenchError::Unreachable(failed.message),
            _ => BenchError::Failed(failed.message),
        })?;
        Ok(connection)
    }

    /// Sends INFO to a worker's address and returns the version, if the reply has one.
    async fn probe(&self, worker: usize) -> Result<Option<String>, BenchError> {
        let mut connection = self.connection(worker).await?;
        let response = timeout(self.timeout, connection.request(&[b"INFO", b"server"])).await;
        let response = response.map_err(|_| {
            let (address, timeout) = (connection.address(), self.timeout);
            BenchError::Unreachable(format!(
                "{address} accepted the connection but did not reply within {timeout:?}"
            ))
        })?;
        // A proxy that does not support INFO may reject it or close the connection.
        let Ok(Reply::Bulk(text) | Reply::Verbatim(text)) = response else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&text);
        Ok(["rkv", "redis"].into_iter().find_map(|name| {
            let field = format!("{name}_version:");
            let version = text.lines().find_map(|line| line.strip_prefix(&field))?;
            Some(format!("{name} {version}"))
        }))
    }
}

const UNREACHABLE: &str = "unreachable";
const TIMEOUT: &str = "timeout";
const LOST: &str = "connection_lost";

/// One worker's connection.
#[derive(Debug)]
pub(crate) struct RedisConnection {
    endpoints: Endpoints,
    /// Index of the current address, modulo the number of addresses.
    at: usize,
    stream: Option<TcpStream>,
    out: BytesMut,
    input: BytesMut,
    parser: ReplyParser,
}

impl RedisConnection {
    /// Sends `calls` in one write, reconnecting first if necessary.
    pub(crate) async fn send(&mut self, calls: &[Call]) -> Result<(), Failed> {
        if self.stream.is_none() {
            self.connect().await?;
        }
        self.out.clear();
        for call in calls {
            encode(call, &mut self.out);
        }
        self.write().await
    }

    /// Reads the next reply, which belongs to `call`.
    pub(crate) async fn reply(&mut self, call: &Call) -> Result<Response, Failed> {
        let reply = self.read_reply().await?;
        match (&call.put, reply) {
            (_, Reply::Error(text)) => {
                let kind = text.split(' ').next().unwrap_or_default().to_owned();
                Err(Failed::new(kind, text))
            }
            (Some(_), Reply::Simple(_)) => Ok(Response::Put),
            (None, Reply::Bulk(value)) => Ok(Response::Got(Some(value))),
            (None, Reply::Null) => Ok(Response::Got(None)),
            (_, other) => {
                self.abandon();
                let message = format!("unexpected reply: {other:?}");
                Err(Failed::new("protocol", message))
            }
        }
    }

    /// Closes the connection and abandons its in-flight requests.
    pub(crate) fn abandon(&mut self) {
        if self.stream.take().is_some() {
            self.at += 1;
        }
    }

    fn address(&self) -> &str {
        &self.endpoints.addresses[self.at % self.endpoints.addresses.len()]
    }

    async fn connect(&mut self) -> Result<(), Failed> {
        let connecting = async {
            let stream = TcpStream::connect(self.address()).await?;
            stream.set_nodelay(true)?;
            Ok::<TcpStream, io::Error>(stream)
        };
        let connected = timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => stream,
            Err(error) => {
                let message = format!("cannot connect to {}: {error}", self.address());
                self.at += 1;
                sleep(CONNECT_PAUSE).await;
                return Err(Failed::new(UNREACHABLE, message));
            }
        };
        self.stream = Some(stream);
        self.input.clear();
        self.parser = ReplyParser::new(ReplyLimits::default());
        self.log_in().await
    }

    async fn log_in(&mut self) -> Result<(), Failed> {
        let Some(password) = self.endpoints.password.clone() else {
            return Ok(());
        };
        let response = timeout(
            self.endpoints.timeout,
            self.request(&[b"AUTH", password.as_bytes()]),
        )
        .await;
        let reply = response.unwrap_or_else(|_| Err(Failed::new(TIMEOUT, "AUTH timed out")))?;
        match reply {
            Reply::Simple(_) => Ok(()),
            other => {
                let message = format!("{} rejected the password: {other:?}", self.address());
                self.abandon();
                Err(Failed::new("turned_away", message))
            }
        }
    }

    async fn request(&mut self, words: &[&[u8]]) -> Result<Reply, Failed> {
        self.out.clear();
        write_request(words, &mut self.out);
        self.write().await?;
        self.read_reply().await
    }

    async fn write(&mut self) -> Result<(), Failed> {
        let Some(stream) = &mut self.stream else {
            return Err(self.lost("already closed"));
        };
        let written = stream.write_all(&self.out).await;
        if self.out.capacity() > MAX_RETAINED_BYTES {
            self.out = BytesMut::new();
        }
        written.map_err(|error| self.lost(error))
    }

    async fn read_reply(&mut self) -> Result<Reply, Failed> {
        loop {
            match self.parser.next(&mut self.input) {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(error) => {
                    self.abandon();
                    return Err(Failed::new("protocol", error.to_string()));
                }
            }
            let Some(stream) = &mut self.stream else {
                return Err(self.lost("already closed"));
            };
            self.input.reserve(READ_BYTES);
            match stream.read_buf(&mut self.input).await {
                Ok(0) => return Err(self.lost("closed by the target")),
                Ok(_) => {}
                Err(error) => return Err(self.lost(error)),
            }
        }
    }

    fn lost(&mut self, cause: impl std::fmt::Display) -> Failed {
        let message = format!("connection to {} lost: {cause}", self.address());
        self.abandon();
        Failed::new(LOST, message)
    }
}

fn encode(call: &Call, out: &mut BytesMut) {
    let key = call.key.as_bytes();
    match &call.put {
        None => write_request(&[b"GET", key], out),
        Some(value) => write_request(&[b"SET", key, value], out),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::net::TcpListener;

    use super::*;
    use crate::keys::Key;

    fn get(number: u64) -> Call {
        Call {
            key: Key::of(number),
            put: None,
        }
    }

    #[tokio::test]
    async fn pipelined_replies_match_their_commands() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plan = Plan::default();
        let address = listener.local_addr().unwrap().to_string();
        let endpoints = Endpoints::new(&plan, &[address]);
        let (connection, accepted) = tokio::join!(endpoints.connection(0), listener.accept());
        let (mut connection, (mut peer, _)) = (connection.unwrap(), accepted.unwrap());
        let put = Call {
            key: Key::of(1),
            put: Some(Bytes::from_static(b"nuts")),
        };
        let calls = [put, get(2), get(3), get(4)];
        connection.send(&calls).await.unwrap();
        let expected = "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000001\r\n$4\r\nnuts\r\n*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000002\r\n";
        let mut sent = vec![0; expected.len()];
        peer.read_exact(&mut sent).await.unwrap();
        assert_eq!(String::from_utf8(sent).unwrap(), expected);
        let replies = b"+OK\r\n$4\r\nfigs\r\n$-1\r\n-TRYAGAIN not now\r\n";
        peer.write_all(replies).await.unwrap();
        let mut answers = Vec::new();
        for call in &calls {
            answers.push(connection.reply(call).await);
        }
        let figs = Some(Bytes::from_static(b"figs"));
        let refused = Failed::new("TRYAGAIN", "TRYAGAIN not now");
        let expected = [
            Ok(Response::Put),
            Ok(Response::Got(figs)),
            Ok(Response::Got(None)),
            Err(refused),
        ];
        assert_eq!(answers, expected);
    }

    #[tokio::test]
    async fn reconnects_after_connection_loss() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plan = Plan::default();
        let address = listener.local_addr().unwrap().to_string();
        let endpoints = Endpoints::new(&plan, &[address]);
        let (connection, accepted) = tokio::join!(endpoints.connection(0), listener.accept());
        let mut connection = connection.unwrap();
        connection.send(&[get(1)]).await.unwrap();
        drop(accepted);
        let failed = connection.reply(&get(1)).await.unwrap_err();
        assert_eq!(failed.kind, LOST);
        let calls = [get(2)];
        let (sent, accepted) = tokio::join!(connection.send(&calls), listener.accept());
        sent.unwrap();
        let (mut peer, _) = accepted.unwrap();
        peer.write_all(b"$-1\r\n").await.unwrap();
        assert_eq!(connection.reply(&get(2)).await, Ok(Response::Got(None)));
        drop(listener);
        drop(peer);
        assert_eq!(connection.reply(&get(3)).await.unwrap_err().kind, LOST);
        let sent = connection.send(&[get(3)]).await;
        assert_eq!(sent.unwrap_err().kind, UNREACHABLE);
    }
}
