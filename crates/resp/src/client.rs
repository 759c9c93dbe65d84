//! A blocking Redis client for tools and tests.
//!
//! The caller supplies the stream, such as a socket with timeouts or a TLS session.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};

use bytes::BytesMut;
use memchr::memchr;

use crate::frame::write_request;
use crate::{Reply, ReplyLimits, ReplyParser};

/// A connection to a Redis server.
///
/// An error reply is returned as [`Reply::Error`]. Reading fails with `UnexpectedEof` if the server
/// closed the connection, and with `InvalidData` if it violated the protocol.
#[derive(Debug)]
pub struct Client<S> {
    stream: BufReader<S>,
    parser: ReplyParser,
    /// The incomplete element that the parser is waiting on.
    input: BytesMut,
}

impl<S: Read + Write> Client<S> {
    /// Creates a client on a connected stream.
    pub fn new(stream: S) -> Client<S> {
        Client {
            stream: BufReader::new(stream),
            parser: ReplyParser::new(ReplyLimits::default()),
            input: BytesMut::new(),
        }
    }

    /// Returns the stream.
    pub fn stream(&self) -> &S {
        self.stream.get_ref()
    }

    /// Sends one command and returns its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send(&encode(&[args]))?;
        self.reply()
    }

    /// Sends all commands in one write and then reads their replies.
    pub fn pipeline<A: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[A]>],
    ) -> io::Result<Vec<Reply>> {
        self.send(&encode(commands))?;
        commands.iter().map(|_| self.reply()).collect()
    }

    /// Sends encoded requests without waiting for their replies.
    pub fn send(&mut self, requests: &[u8]) -> io::Result<()> {
        let stream = self.stream.get_mut();
        stream.write_all(requests)?;
        stream.flush()
    }

    /// Blocks until input is available or the server has closed the connection.
    pub fn wait_for_input(&mut self) -> io::Result<()> {
        self.stream.fill_buf().map(drop)
    }

    /// Reads the next reply or Pub/Sub message.
    pub fn reply(&mut self) -> io::Result<Reply> {
        self.read(|_| {})
    }

    /// Reads the next reply and returns it exactly as the server encoded it.
    pub fn raw_reply(&mut self) -> io::Result<Vec<u8>> {
        let mut raw = Vec::new();
        self.read(|bytes| raw.extend_from_slice(bytes))?;
        Ok(raw)
    }

    /// Reads one reply, and passes its bytes to `observe`.
    fn read(&mut self, mut observe: impl FnMut(&[u8])) -> io::Result<Reply> {
        loop {
            let buffered = match self.stream.fill_buf() {
                Ok([]) => {
                    let text = "the server closed the connection";
                    return Err(io::Error::new(ErrorKind::UnexpectedEof, text));
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            };
            // Every reply ends with a line feed, so this never takes bytes of the next reply.
            let length = memchr(b'\n', buffered).map_or(buffered.len(), |at| at + 1);
            observe(&buffered[..length]);
            self.input.extend_from_slice(&buffered[..length]);
            self.stream.consume(length);
            let parsed = self.parser.next(&mut self.input);
            if let Some(reply) =
                parsed.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?
            {
                return Ok(reply);
            }
        }
    }
}

/// Encodes commands for [`Client::send`].
pub fn encode<A: AsRef<[u8]>>(commands: &[impl AsRef<[A]>]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for args in commands {
        write_request(args.as_ref(), &mut out);
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn raw_replies_end_at_reply_boundaries() {
        let replies = [
            "+OK\r\n",
            "-TRYAGAIN later\r\n",
            "$4\r\na\r\nb\r\n",
            "$-1\r\n",
            "*2\r\n:-3\r\n*0\r\n",
            ">2\r\n+message\r\n(12345678901234567890\r\n",
            &format!("$20000\r\n{}\r\n", "x".repeat(20_000)),
        ];
        let input = replies.concat() + "$4\r\na";
        let mut client = Client::new(VecDeque::from(input.into_bytes()));
        for reply in replies {
            assert_eq!(client.raw_reply().unwrap(), reply.as_bytes());
        }
        assert_eq!(client.reply().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn pipeline_returns_one_reply_per_command() {
        // The stream echoes, and a request is also a valid reply.
        let mut client = Client::new(VecDeque::new());
        let replies = client.pipeline(&[["GET", "a"], ["GET", "\r\n"]]).unwrap();
        let expected = [Reply::bulks(["GET", "a"]), Reply::bulks(["GET", "\r\n"])];
        assert_eq!(replies, expected);
    }
}
