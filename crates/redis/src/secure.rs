//! A connection over TLS.
//!
//! What is received is read in large pieces and opened together; what is sent is sealed together and leaves with one call,
//! as on a plain connection.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rkv_tls::rustls::ServerConnection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::{Connection, discard};
use super::socket::{self, Socket};
use super::threads::Moving;
use rkv_tls::gate::{Accepted, TlsGate};

/// So long is read and thrown away what a client sends that speaks in plain to a port for TLS: else the error could be lost.
const LINGER: Duration = Duration::from_secs(1);

/// Runs a connection to a listener that has a certificate.
pub(crate) async fn run(
    mut connection: Connection,
    stream: TcpStream,
    door: TlsGate,
) -> Option<Box<Moving>> {
    let caller = tokio::select! {
        caller = door.open(stream) => caller?,
        () = connection.called_off() => return None,
    };
    match caller {
        Accepted::Plain(stream) => connection.run(stream).await,
        Accepted::Tls(stream) => {
            let (stream, session) = stream.into_inner();
            connection.run(Secure::new(stream, session)).await
        }
        Accepted::PlainRejected(mut stream) => {
            let told = stream.write_all(
                b"-ERR this port speaks TLS only: connect with rediss:// or redis-cli --tls\r\n",
            );
            if told.await.is_ok() && stream.shutdown().await.is_ok() {
                let _ = timeout(LINGER, discard(&mut stream)).await;
            }
            None
        }
    }
}

/// The socket of a connection over TLS.
pub(crate) struct Secure {
    stream: TcpStream,
    keys: Box<ServerConnection>,
    /// Received, and not opened yet.
    raw: BytesMut,
    /// So much was sealed of what is to be sent, and the socket has not taken all of it.
    sealed: usize,
}

/// The same on its way to other threads.
pub(crate) struct Parked {
    stream: std::net::TcpStream,
    keys: Box<ServerConnection>,
    raw: BytesMut,
    sealed: usize,
}

impl Parked {
    /// Goes on on this thread.
    pub(crate) fn unpark(self) -> io::Result<Secure> {
        Ok(Secure {
            stream: TcpStream::from_std(self.stream)?,
            keys: self.keys,
            raw: self.raw,
            sealed: self.sealed,
        })
    }
}

impl Secure {
    fn new(stream: TcpStream, keys: ServerConnection) -> Secure {
        Secure {
            stream,
            keys: Box::new(keys),
            raw: BytesMut::new(),
            sealed: 0,
        }
    }

    /// Appends what has come to `input`; whether the client has said that it sends no more.
    fn open(&mut self, input: &mut BytesMut) -> io::Result<bool> {
        loop {
            let state = match self.keys.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    // The client is told why, if its socket takes it.
                    let _ = self.drain();
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
            };
            let mut left = state.plaintext_bytes_to_read();
            let mut reader = self.keys.reader();
            while left > 0 {
                let some = reader.fill_buf()?;
                let bytes = some.len();
                input.extend_from_slice(some);
                reader.consume(bytes);
                left -= bytes;
            }
            if state.peer_has_closed() {
                return Ok(true);
            }
            if self.raw.is_empty() {
                return Ok(false);
            }
            let taken = self.keys.read_tls(&mut &self.raw[..])?;
            self.raw.advance(taken);
        }
    }

    /// Hands what is sealed to the socket.
    fn drain(&mut self) -> io::Result<()> {
        while self.keys.wants_write() {
            if self.keys.write_tls(&mut Now(&self.stream))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

impl Socket for Secure {
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        loop {
            let before = input.len();
            let is_over = self.open(input)?;
            if input.len() > before || is_over {
                return Poll::Ready(Ok(input.len() - before));
            }
            // A connection that waits keeps no buffer.
            self.raw = BytesMut::new();
            ready!(self.stream.poll_read_ready(cx))?;
            self.raw.reserve(room);
            if ready!(pin!(self.stream.read_buf(&mut self.raw)).poll(cx))? == 0 {
                return Poll::Ready(Ok(0));
            }
        }
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.sealed == 0 {
            self.sealed = self.keys.writer().write_vectored(parts)?;
        }
        self.drain()?;
        Ok(std::mem::take(&mut self.sealed))
    }

    fn say_goodbye(&mut self) {
        self.keys.send_close_notify();
        // The client learns of the end from the socket as well.
        let _ = self.drain();
    }

    fn tcp(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    fn park(self) -> io::Result<socket::Parked> {
        let parked = Parked {
            stream: self.stream.into_std()?,
            keys: self.keys,
            raw: self.raw,
            sealed: self.sealed,
        };
        Ok(socket::Parked::Secure(Box::new(parked)))
    }
}

/// Writes what the socket takes at once.
struct Now<'a>(&'a TcpStream);

impl Write for Now<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
