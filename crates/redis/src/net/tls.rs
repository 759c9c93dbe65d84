//! Connections over TLS.
//!
//! Input is read in large chunks and decrypted in bulk. Output is encrypted in bulk and sent with
//! one system call, as on a plaintext connection.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rkv_tls::rustls::ServerConnection;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::socket::{self, ByteStream, Socket, discard};

/// How long input is drained after rejecting a plaintext client. Closing a socket with unread input
/// could lose the error.
const LINGER: Duration = Duration::from_secs(1);

/// Tells a plaintext client of a TLS-only port how to connect, and closes its connection.
pub(crate) async fn reject_plaintext(mut stream: TcpStream) {
    let error = b"-ERR this port requires TLS: connect with rediss:// or redis-cli --tls\r\n";
    if stream.write_all(error).await.is_ok() && stream.shutdown().await.is_ok() {
        let _ = timeout(LINGER, discard(&mut stream)).await;
    }
}

/// A TLS socket.
pub(crate) struct TlsSocket<S = TcpStream> {
    stream: S,
    session: Box<ServerConnection>,
    /// Received bytes that have not been decrypted.
    raw: BytesMut,
    /// The number of output bytes that have been encrypted but not completely written to the
    /// socket.
    encrypted: usize,
}

/// A TLS socket that is migrating to another runtime.
pub(crate) type Parked = TlsSocket<std::net::TcpStream>;

impl Parked {
    /// Registers the socket with the current runtime.
    pub(crate) fn unpark(self) -> io::Result<TlsSocket> {
        Ok(TlsSocket {
            stream: TcpStream::from_std(self.stream)?,
            session: self.session,
            raw: self.raw,
            encrypted: self.encrypted,
        })
    }
}

impl TlsSocket {
    pub(crate) fn new(stream: TcpStream, session: ServerConnection) -> TlsSocket {
        TlsSocket {
            stream,
            session: Box::new(session),
            raw: BytesMut::new(),
            encrypted: 0,
        }
    }

    /// Decrypts the received bytes into `input`. Returns whether the client has sent
    /// `close_notify`.
    fn decrypt(&mut self, input: &mut BytesMut) -> io::Result<bool> {
        loop {
            let state = match self.session.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    // Send the TLS alert if that does not block.
                    let _ = self.drain();
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
            };
            let mut left = state.plaintext_bytes_to_read();
            let mut reader = self.session.reader();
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
            let taken = self.session.read_tls(&mut &self.raw[..])?;
            self.raw.advance(taken);
        }
    }

    /// Writes the encrypted output to the socket.
    fn drain(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut NonBlocking(&self.stream))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

impl ByteStream for TlsSocket {
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        loop {
            let before = input.len();
            let is_over = self.decrypt(input)?;
            if input.len() > before || is_over {
                return Poll::Ready(Ok(input.len() - before));
            }
            // Free the buffer while the connection is idle.
            self.raw = BytesMut::new();
            ready!(self.stream.poll_read_ready(cx))?;
            self.raw.reserve(room);
            if ready!(pin!(self.stream.read_buf(&mut self.raw)).poll(cx))? == 0 {
                return Poll::Ready(Ok(0));
            }
        }
    }

    fn has_hung_up(&self) -> bool {
        self.stream.has_hung_up()
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.encrypted == 0 {
            self.encrypted = self.session.writer().write_vectored(parts)?;
        }
        self.drain()?;
        Ok(std::mem::take(&mut self.encrypted))
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_write_ready(cx)
    }
}

impl Socket for TlsSocket {
    fn close_notify(&mut self) {
        self.session.send_close_notify();
        // Best effort: the client also sees the TCP shutdown.
        let _ = self.drain();
    }

    fn transport(&mut self) -> &mut (impl AsyncRead + AsyncWrite + Unpin + Send) {
        &mut self.stream
    }

    fn park(self) -> io::Result<socket::Parked> {
        let parked = Parked {
            stream: self.stream.into_std()?,
            session: self.session,
            raw: self.raw,
            encrypted: self.encrypted,
        };
        Ok(socket::Parked::TlsSocket(Box::new(parked)))
    }
}

/// A non-blocking writer for the socket.
struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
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
