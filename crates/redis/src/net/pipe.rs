//! The buffers between a tunnel's requests and its connection.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use rkv_messages::request::Remedy;
use rkv_messages::tunnel::TunnelState;
use rkv_server::clients::redis_tunnel::{TunnelDone, TunnelError};

use crate::clients::client::Client;
use crate::net::socket::ByteStream;

/// Maximum output in one reply. Further output stays in the connection's own buffer.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// The byte stream of a tunnel. It wakes the connection through its [`Client`].
pub(crate) struct Pipe {
    id: u64,
    client: Arc<Client>,
    peer_changes: Arc<AtomicU64>,
    state: Mutex<State>,
}

struct State {
    /// The unread input of the last request.
    input: Bytes,
    output: BytesMut,
    /// The request that waits for output, with its deadline.
    request: Option<(Instant, TunnelDone)>,
    last_reply: Instant,
    /// Whether the connection has ended.
    is_ended: bool,
}

impl Pipe {
    pub(crate) fn new(id: u64, client: Arc<Client>, peer_changes: Arc<AtomicU64>) -> Pipe {
        let state = Mutex::new(State {
            input: Bytes::new(),
            output: BytesMut::new(),
            request: None,
            last_reply: Instant::now(),
            is_ended: false,
        });
        Pipe {
            id,
            client,
            peer_changes,
            state,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Passes `input` to the connection. Calls `done` once there is output, or after `wait`.
    pub(crate) fn exchange(&self, input: Bytes, wait: Duration, done: TunnelDone) {
        let mut state = self.state.lock();
        let has_input = !input.is_empty();
        if state.request.is_some() || has_input && !state.input.is_empty() {
            drop(state);
            let text = "the previous request on this Redis connection has not completed";
            return done(Err(rejection(Remedy::Yours, "bad_command", text)));
        }
        if has_input && state.is_ended {
            drop(state);
            return done(Err(closed()));
        }
        if has_input {
            state.input = input;
        }
        state.request = Some((Instant::now() + wait, done));
        match wait.is_zero() || state.is_ended || !state.output.is_empty() {
            true => self.reply(state),
            false => drop(state),
        }
        self.client.wake();
    }

    /// Replies to a request whose wait is over. Returns how long the tunnel has had no request.
    pub(crate) fn expire_request(&self, now: Instant) -> Duration {
        let state = self.state.lock();
        match state.request {
            None => return now.saturating_duration_since(state.last_reply),
            Some((deadline, _)) if deadline <= now => self.reply(state),
            Some(_) => {}
        }
        Duration::ZERO
    }

    /// Records that the connection has ended.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.is_ended = true;
        self.reply(state);
    }

    /// Returns whether the connection has ended and all its output has been sent.
    pub(crate) fn is_finished(&self) -> bool {
        let state = self.state.lock();
        state.is_ended && state.output.is_empty()
    }

    /// Sends the output to the waiting request, if there is one.
    fn reply(&self, mut state: MutexGuard<'_, State>) {
        let Some((_, done)) = state.request.take() else {
            return;
        };
        state.last_reply = Instant::now();
        let output = std::mem::take(&mut state.output).freeze();
        let tunnel = TunnelState {
            id: self.id,
            is_closed: state.is_ended,
            peer_changes: self.peer_changes.load(Ordering::Relaxed),
        };
        drop(state);
        done(Ok((tunnel, output)));
    }
}

impl ByteStream for &Pipe {
    fn poll_receive(
        &mut self,
        _: &mut Context<'_>,
        input: &mut BytesMut,
        room: usize,
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state.lock();
        let length = state.input.len().min(room);
        if length == 0 {
            return Poll::Pending;
        }
        input.extend_from_slice(&state.input.split_to(length));
        Poll::Ready(Ok(length))
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.state.lock();
        let before = state.output.len();
        if before == MAX_OUTPUT_BYTES {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        for part in parts {
            let length = part.len().min(MAX_OUTPUT_BYTES - state.output.len());
            state.output.extend_from_slice(&part[..length]);
        }
        let written = state.output.len() - before;
        self.reply(state);
        Ok(written)
    }

    fn poll_writable(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.state.lock().output.len() < MAX_OUTPUT_BYTES {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

pub(crate) fn rejection(
    remedy: Remedy,
    reason: &'static str,
    text: impl Into<String>,
) -> TunnelError {
    TunnelError {
        remedy,
        reason,
        text: text.into(),
    }
}

pub(crate) fn closed() -> TunnelError {
    let text = "the node has closed the Redis connection";
    rejection(Remedy::Again, "connection_closed", text)
}
