//! Finds out whether a sender has closed its connection, before its buffered requests are executed.
//!
//! A node asks this only just after a stall. The sender has then probably timed out, and may have
//! sent a newer write to another node.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, Ready};
use tokio::task::coop::unconstrained;

/// Maximum size to which reading ahead grows a buffer. It exceeds the usual socket buffers.
const MAX_READ_AHEAD_BYTES: usize = 16 << 20;
/// Minimum size of one read.
const READ_BYTES: usize = 64 << 10;

/// Returns whether the other end has closed or reset `socket`. `readable` is the socket's future
/// for read readiness.
pub fn has_hung_up(socket: &impl AsFd, readable: impl Future<Output = io::Result<Ready>>) -> bool {
    // The runtime knows of an end that follows unread input, but only as of its last poll.
    if matches!(poll_once(readable), Poll::Ready(Ok(ready)) if ready.is_read_closed()) {
        return true;
    }
    match SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
    }
}

/// Appends the input that has arrived to `buffer`, without waiting. Returns whether the stream ends
/// after it.
pub(crate) fn read_to_hang_up(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> bool {
    while buffer.len() < MAX_READ_AHEAD_BYTES {
        buffer.reserve(READ_BYTES);
        match poll_once(stream.read_buf(buffer)) {
            Poll::Ready(Ok(0) | Err(_)) => return true,
            Poll::Ready(Ok(_)) => {}
            Poll::Pending => break,
        }
    }
    false
}

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(unconstrained(future)).poll(&mut Context::from_waker(Waker::noop()))
}
