//! Adapters that run the encryption of [`crate::encryption`] over a socket.
//!
//! [`Reader`] and [`Writer`] wrap the two halves of the socket.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::encryption::{Decryptor, Encryptor};

/// Buffer capacity reserved for each read.
const READ_RESERVE_BYTES: usize = 64 * 1024;

/// Decrypts incoming data.
pub(super) struct Reader<R> {
    stream: R,
    decryptor: Decryptor,
    /// Received ciphertext.
    raw: BytesMut,
    /// Plaintext that has not been read yet.
    plain: BytesMut,
}

impl<R> Reader<R> {
    /// `raw` holds the bytes already received after the handshake.
    pub(super) fn new(stream: R, decryptor: Decryptor, raw: BytesMut) -> Reader<R> {
        Reader {
            stream,
            decryptor,
            raw,
            plain: BytesMut::new(),
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Reader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.plain.is_empty() {
                let len = this.plain.len().min(buffer.remaining());
                buffer.put_slice(&this.plain[..len]);
                this.plain.advance(len);
                return Poll::Ready(Ok(()));
            }
            let decrypted = this.decryptor.decrypt(&mut this.raw);
            if let Some(plain) = decrypted.map_err(invalid)? {
                this.plain = plain;
                continue;
            }
            // Release the slice of `raw`, so that its memory can be reused.
            this.plain = BytesMut::new();
            this.raw.reserve(READ_RESERVE_BYTES);
            let read = pin!(this.stream.read_buf(&mut this.raw)).poll(cx);
            if ready!(read)? == 0 {
                return Poll::Ready(match this.raw.is_empty() {
                    true => Ok(()),
                    false => Err(io::ErrorKind::UnexpectedEof.into()),
                });
            }
        }
    }
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Encrypts outgoing data. Written data may stay buffered until a flush.
pub(super) struct Writer<W> {
    stream: W,
    encryptor: Encryptor,
    /// Ciphertext that the socket has not accepted yet.
    ciphertext: BytesMut,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub(super) fn new(stream: W, encryptor: Encryptor) -> Writer<W> {
        Writer {
            stream,
            encryptor,
            ciphertext: BytesMut::new(),
        }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.ciphertext.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.ciphertext))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.ciphertext.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Writer<W> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        let taken = this.encryptor.encrypt(parts, &mut this.ciphertext);
        match this.poll_drain(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => Poll::Ready(Ok(taken)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_drain(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}
