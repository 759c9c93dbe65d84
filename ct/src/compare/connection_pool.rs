//! Sends a fixed list of requests over many connections, and checks the replies without building
//! them, which would cost more than a server spends on a large one.

use std::borrow::Borrow;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use rkv_resp::client::encode;

use crate::processes::DEFAULT_TIMEOUT;

const CONNECTIONS: usize = 50;
/// Maximum number of commands per pipeline of [`Pipeline::split`].
const PIPELINE_COMMANDS: usize = 200;
const BUFFER_BYTES: usize = 64 << 10;

/// Encoded commands that are sent in one write.
pub(super) struct Pipeline {
    bytes: Vec<u8>,
    commands: usize,
}

impl Pipeline {
    pub(super) fn new(commands: &[Vec<Bytes>]) -> Pipeline {
        Pipeline {
            bytes: encode(commands),
            commands: commands.len(),
        }
    }

    /// Divides any number of commands into pipelines.
    pub(super) fn split(commands: &[Vec<Bytes>]) -> Vec<Pipeline> {
        commands
            .chunks(PIPELINE_COMMANDS)
            .map(Pipeline::new)
            .collect()
    }
}

/// The connections to one server. They are unusable after a failure.
pub(super) struct ConnectionPool(Vec<ReplyReader<TcpStream>>);

impl ConnectionPool {
    /// Connects to a loopback port.
    pub(super) fn connect(port: u16) -> Result<ConnectionPool> {
        let connect = |_| {
            let stream = TcpStream::connect(("127.0.0.1", port))?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
            stream.set_write_timeout(Some(DEFAULT_TIMEOUT))?;
            Ok(ReplyReader::new(stream))
        };
        (0..CONNECTIONS)
            .map(connect)
            .collect::<Result<_>>()
            .map(ConnectionPool)
    }

    /// Sends the pipelines on one connection. Fails at the first error reply.
    pub(super) fn send_in_order(
        &mut self,
        pipelines: impl IntoIterator<Item = impl Borrow<Pipeline>>,
    ) -> Result<()> {
        for pipeline in pipelines {
            let pipeline = pipeline.borrow();
            self.0[0].stream.write_all(&pipeline.bytes)?;
            self.0[0].skip(pipeline.commands)?;
        }
        Ok(())
    }

    /// Sends a pipeline once on each connection.
    pub(super) fn send_on_each(&mut self, pipeline: &Pipeline) -> Result<()> {
        self.send_concurrently([pipeline; CONNECTIONS]).map(drop)
    }

    /// Keeps one request in flight on each connection. Returns the number of requests whose reply
    /// had content. Fails at the first error reply.
    pub(super) fn send_concurrently(
        &mut self,
        requests: impl IntoIterator<Item = impl Borrow<Pipeline>>,
    ) -> Result<usize> {
        let (mut with_content, mut in_flight) = (0, [0; CONNECTIONS]);
        for (at, request) in (0..CONNECTIONS).cycle().zip(requests) {
            let request = request.borrow();
            with_content += usize::from(self.0[at].skip(in_flight[at])?);
            self.0[at].stream.write_all(&request.bytes)?;
            in_flight[at] = request.commands;
        }
        for (connection, replies) in self.0.iter_mut().zip(in_flight) {
            with_content += usize::from(connection.skip(replies)?);
        }
        Ok(with_content)
    }
}

/// Skips RESP2 replies.
struct ReplyReader<S> {
    stream: S,
    buffer: Box<[u8]>,
    /// The next byte in `buffer`. Beyond `end` while the rest of a bulk string is being skipped.
    position: usize,
    end: usize,
}

impl<S: Read> ReplyReader<S> {
    fn new(stream: S) -> ReplyReader<S> {
        ReplyReader {
            stream,
            buffer: vec![0; BUFFER_BYTES].into(),
            position: 0,
            end: 0,
        }
    }

    /// Skips `count` replies, and returns whether they have content: a non-empty string or a
    /// positive integer. Fails if they contain an error.
    fn skip(&mut self, mut count: usize) -> Result<bool> {
        let mut has_content = false;
        while count > 0 {
            count -= 1;
            match self.byte()? {
                b'*' => count += self.number()?.unwrap_or(0),
                b':' => has_content |= self.number()? > Some(0),
                b'+' => has_content |= !self.line()?.is_empty(),
                b'$' => {
                    if let Some(length) = self.number()? {
                        has_content |= length > 0;
                        self.position += length + 1;
                        self.byte()?;
                    }
                }
                _ => bail!("{}", self.line()?),
            }
        }
        Ok(has_content)
    }

    /// Reads the rest of a line as a number. `None` if it is negative.
    fn number(&mut self) -> Result<Option<usize>> {
        let (mut number, mut is_negative) = (0, false);
        loop {
            match self.byte()? {
                digit @ b'0'..=b'9' => number = number * 10 + usize::from(digit - b'0'),
                b'\n' => return Ok((!is_negative).then_some(number)),
                other => is_negative |= other == b'-',
            }
        }
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        loop {
            match self.byte()? {
                b'\r' => {}
                b'\n' => return Ok(line),
                byte => line.push(byte.into()),
            }
        }
    }

    fn byte(&mut self) -> Result<u8> {
        while self.position >= self.end {
            self.position -= self.end;
            self.end = self.stream.read(&mut self.buffer)?;
            ensure!(self.end > 0, "the server closed the connection");
        }
        self.position += 1;
        Ok(self.buffer[self.position - 1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_and_errors_are_found_wherever_the_input_is_split() {
        let input = b"*4\r\n$-1\r\n:0\r\n:-2\r\n*-1\r\n*1\r\n$4\r\n\r\n-a\r\n:10\r\n*2\r\n+OK\r\n-ERR x\r\n";
        for at in 0..input.len() {
            let mut reader = ReplyReader::new(input[..at].chain(&input[at..]));
            assert_eq!(
                [(); 3].map(|()| reader.skip(1).unwrap()),
                [false, true, true]
            );
            assert_eq!(reader.skip(1).unwrap_err().to_string(), "ERR x");
            assert!(reader.skip(1).is_err());
        }
    }
}
