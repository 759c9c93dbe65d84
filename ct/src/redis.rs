//! Redis connections for tests and measurements: sockets with timeouts around [`Client`].

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rkv_resp::Protocol;
use rkv_resp::client::{Client, encode};

use crate::processes::DEFAULT_TIMEOUT;

/// A RESP2 reply, with the types that the tests need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// `+OK` and the like.
    Simple(String),
    /// `-ERR ...`
    Error(String),
    /// `:1`
    Integer(i64),
    /// A bulk string, or nil.
    Bulk(Option<Vec<u8>>),
    /// An array.
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns the reply as text; empty for nil and for arrays.
    pub fn text(&self) -> String {
        match self {
            Reply::Simple(text) | Reply::Error(text) => text.clone(),
            Reply::Integer(number) => number.to_string(),
            Reply::Bulk(bytes) => {
                String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned()
            }
            Reply::Array(_) => String::new(),
        }
    }

    fn from_resp2(reply: rkv_resp::Reply) -> Result<Reply> {
        use rkv_resp::Reply as Parsed;
        Ok(match reply {
            Parsed::Simple(text) => Reply::Simple(text.into()),
            Parsed::Error(text) => Reply::Error(text.into()),
            Parsed::Integer(number) => Reply::Integer(number),
            Parsed::Bulk(bytes) => Reply::Bulk(Some(bytes.into())),
            Parsed::Null => Reply::Bulk(None),
            Parsed::Array(items) => Reply::Array(
                items
                    .into_iter()
                    .map(Reply::from_resp2)
                    .collect::<Result<_>>()?,
            ),
            other => bail!("not a RESP2 reply: {other:?}"),
        })
    }
}

/// A blocking Redis connection.
pub struct Redis(Client<TcpStream>);

impl Redis {
    /// Connects to a loopback port.
    pub fn connect(port: u16) -> Result<Redis> {
        Redis::connect_within(port, DEFAULT_TIMEOUT)
    }

    /// Connects to a loopback port, and limits every wait to `timeout`.
    pub fn connect_within(port: u16, timeout: Duration) -> Result<Redis> {
        Redis::connect_to(([127, 0, 0, 1], port).into(), timeout)
    }

    /// Connects to `address`, and limits every wait to `timeout`.
    pub fn connect_to(address: SocketAddr, timeout: Duration) -> Result<Redis> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Redis(Client::new(stream)))
    }

    /// Connects to a loopback port. For RESP3, sends HELLO, with `password` if given; replies must
    /// then be read as raw bytes.
    pub fn open(port: u16, protocol: Protocol, password: Option<&str>) -> Result<Redis> {
        let mut redis = Redis::connect(port)?;
        if protocol == Protocol::Resp3 {
            let auth = password.map(|word| format!(" AUTH default {word}"));
            let hello = format!("HELLO 3{}\r\n", auth.unwrap_or_default());
            let reply = redis.say(hello.as_bytes())?;
            ensure!(reply.starts_with(b"%"), "HELLO 3 was rejected");
        }
        Ok(redis)
    }

    /// Sends one command and reads its reply.
    pub fn call(&mut self, args: &[&str]) -> Result<Reply> {
        Reply::from_resp2(self.0.call(args)?)
    }

    /// Sends all commands and then reads their replies.
    pub fn pipeline(&mut self, commands: &[Vec<String>]) -> Result<Vec<Reply>> {
        let replies = self.0.pipeline(commands)?;
        replies.into_iter().map(Reply::from_resp2).collect()
    }

    /// Sends one command without waiting for its reply.
    pub fn send(&mut self, args: &[&str]) -> Result<()> {
        Ok(self.0.send(&encode(&[args]))?)
    }

    /// Sends all commands in one write, without waiting for their replies.
    pub fn send_pipeline(&mut self, commands: &[Vec<String>]) -> Result<()> {
        Ok(self.0.send(&encode(commands))?)
    }

    /// Reads the next reply, or a message.
    pub fn reply(&mut self) -> Result<Reply> {
        Reply::from_resp2(self.0.reply()?)
    }

    /// Returns whether input arrives, or the connection closes, within `timeout`.
    pub fn is_readable_within(&mut self, timeout: Duration) -> Result<bool> {
        let usual = self.0.stream().read_timeout()?;
        self.0.stream().set_read_timeout(Some(timeout))?;
        let error = self.0.wait_for_input().err().map(|error| error.kind());
        self.0.stream().set_read_timeout(usual)?;
        Ok(!matches!(
            error,
            Some(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
        ))
    }

    /// Sends `bytes` and returns one raw reply, which is empty if the connection was closed.
    pub fn say(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        match self.0.send(bytes).and_then(|()| self.0.raw_reply()) {
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(error.into()),
            reply => Ok(reply.unwrap_or_default()),
        }
    }

    /// Sends any number of commands and returns their raw replies.
    pub fn raw_pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Vec<u8>>> {
        let mut writer = self.0.stream().try_clone()?;
        // A server stops reading while its replies are not read.
        std::thread::scope(|scope| {
            scope.spawn(move || writer.write_all(&encode(commands)));
            let read = |args| {
                self.0
                    .raw_reply()
                    .with_context(|| format!("no reply to {args:?}"))
            };
            commands.iter().map(read).collect()
        })
    }
}
