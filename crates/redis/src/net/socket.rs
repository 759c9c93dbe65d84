//! The socket interface of a connection, over TCP, TLS or a Unix socket.
//!
//! Connection code is monomorphised for each, so plaintext connections pay nothing for TLS support.

use std::io::{self, IoSlice, Write};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use rkv_wire::hang_up::has_hung_up;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Interest};
use tokio::net::{TcpStream, UnixStream};

use super::tls;

/// Idle time before TCP keepalive probes start. They close the connection if the client's host is
/// gone.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(300);

/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// The delay after a failed accept, which indicates that the system is short of resources.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The input and output of a connection: a socket or a tunnel.
pub(crate) trait ByteStream: Send {
    /// Reads into `input`, reserving `room` bytes only once the socket is readable. Returns 0 at
    /// end of input.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>>;

    /// Writes without blocking. After [`io::ErrorKind::WouldBlock`], the caller must pass the same
    /// bytes again, optionally followed by more.
    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Polls until `send` may accept more bytes.
    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Returns whether the client has closed its socket, even if unread input precedes that.
    fn has_hung_up(&self) -> bool {
        false
    }
}

/// The socket of a connection.
pub(crate) trait Socket: ByteStream + Sized {
    /// Signals the end of output.
    fn close_notify(&mut self) {}

    /// Returns the underlying stream.
    fn transport(&mut self) -> &mut (impl AsyncRead + AsyncWrite + Unpin + Send);

    /// Detaches the socket from the current runtime.
    fn park(self) -> io::Result<Parked>;
}

/// Implements [`Socket`] for a plaintext stream. Tokio's streams have these methods but share no
/// trait.
macro_rules! plaintext_socket {
    ($stream:ty, $parked:path) => {
        impl ByteStream for $stream {
            #[inline]
            fn poll_receive(
                &mut self,
                cx: &mut Context<'_>,
                input: &mut BytesMut,
                room: usize,
            ) -> Poll<io::Result<usize>> {
                ready!(self.poll_read_ready(cx))?;
                input.reserve(room);
                // Unlike `try_read`, `read_buf` treats a short read as an empty socket, which saves a
                // system call.
                let read = pin!(self.read_buf(input)).poll(cx);
                if read.is_pending() && input.is_empty() {
                    // The readiness was spurious, so free the buffer.
                    *input = BytesMut::new();
                }
                read
            }

            #[inline]
            fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
                match parts {
                    [part] => self.try_write(part),
                    parts => self.try_write_vectored(parts),
                }
            }

            #[inline]
            fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_write_ready(cx)
            }

            fn has_hung_up(&self) -> bool {
                has_hung_up(self, self.ready(Interest::READABLE))
            }
        }

        impl Socket for $stream {
            fn transport(&mut self) -> &mut (impl AsyncRead + AsyncWrite + Unpin + Send) {
                self
            }

            fn park(self) -> io::Result<Parked> {
                self.into_std().map($parked)
            }
        }
    };
}

plaintext_socket!(TcpStream, Parked::Plain);
plaintext_socket!(UnixStream, Parked::Unix);

/// A socket that is migrating to another runtime.
pub(crate) enum Parked {
    /// A plaintext socket.
    Plain(std::net::TcpStream),
    /// A connection to the Unix socket.
    Unix(std::os::unix::net::UnixStream),
    /// A socket with its TLS session.
    TlsSocket(Box<tls::Parked>),
}

/// Disables Nagle's algorithm and enables keepalive probes.
pub(crate) fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE_INTERVAL);
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Rejects a connection that was not admitted, sending `error` if that does not block.
pub(crate) fn reject(stream: TcpStream, error: &[u8]) {
    if let Ok(mut stream) = stream.into_std() {
        let _ = stream.write(error);
    }
}

/// Reads and discards input until the stream ends.
pub(crate) async fn discard(stream: &mut (impl AsyncRead + Unpin)) {
    // Allocated on the heap so that it does not enlarge every connection's task.
    let mut buffer = vec![0; 4096];
    while let Ok(1..) = stream.read(&mut buffer).await {}
}
