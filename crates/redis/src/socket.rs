//! What a connection does with its socket, plain or over TLS.
//!
//! A connection is compiled once for each, so that TLS costs a plain one nothing.

use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::secure;

/// The socket of a connection.
pub(crate) trait Socket: Sized + Send {
    /// Reads once something is there, and only then makes room for it. 0: the client sends no more.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>>;

    /// Writes what the socket takes at once. After [`io::ErrorKind::WouldBlock`] the same bytes are to be given again, with
    /// more behind them or not.
    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Says that nothing more will be written.
    fn say_goodbye(&mut self) {}

    /// The socket below.
    fn tcp(&mut self) -> &mut TcpStream;

    /// Lets go of this thread.
    fn park(self) -> io::Result<Parked>;
}

impl Socket for TcpStream {
    #[inline]
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_read_ready(cx))?;
        input.reserve(room);
        // Not `try_read`: this one knows that a socket which gave less than there was room for is empty, and does not ask again.
        let read = pin!(self.read_buf(input)).poll(cx);
        if read.is_pending() && input.is_empty() {
            // The system thought that there was something, and was wrong.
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

    fn tcp(&mut self) -> &mut TcpStream {
        self
    }

    fn park(self) -> io::Result<Parked> {
        self.into_std().map(Parked::Plain)
    }
}

/// A socket on its way to other threads.
pub(crate) enum Parked {
    /// As it is.
    Plain(std::net::TcpStream),
    /// With its keys.
    Secure(Box<secure::Parked>),
}
