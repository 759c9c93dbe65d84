//! Runs an established connection until it closes.
//!
//! One task concurrently decodes and delivers incoming messages, writes queued ones, and sends a
//! heartbeat in every interval (1 s by default) in which it wrote nothing else. The peer counts as
//! hung after three silent intervals; TCP cannot detect this, because the kernel of a hung process
//! keeps accepting data. A peer that sends but stops reading also counts as hung. Heartbeats are
//! not acknowledged, so a large body on a slow link does not make its receiver look dead.

use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};

use crate::handshake::{PeerInfo, Role};
use crate::tcp::TcpConfig;
use crate::tcp::close_notice::{self, RequestGate};
use crate::tcp::encrypted::{Reader, Writer};
use crate::tcp::handshake::Established;
use crate::tcp::queue::{Queue, Taken};
use crate::tcp::stream::Stream;
use crate::transport::Handler;
use rkv_messages::codec::{Batch, Decoder, FrameError, Kind};
use rkv_messages::message::Envelope;

/// Maximum number of messages passed to the handler in one call.
const MAX_DELIVERY_BATCH: usize = 32;
/// Maximum number of slices in one vectored write.
const MAX_IO_SLICES: usize = 64;
/// Maximum number of messages held back by an injected delay. Reading pauses at this limit.
const MAX_DELAYED_MESSAGES: usize = 64 * 1024;

/// The reason why a connection closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("closed by the other end")]
    Eof,
    #[error("I/O error: {0}")]
    Io(#[from] io::Error),
    #[error("nothing received for {0} heartbeat intervals")]
    Silent(u32),
    #[error("write stalled: the peer has read nothing for {0} heartbeat intervals")]
    WriteStalled(u32),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("replaced: {0}")]
    Replaced(&'static str),
    #[error("cut by an injected fault")]
    Cut,
    #[error("closed after all messages were received, to be opened again")]
    Paused,
}

impl CloseReason {
    /// Returns whether the other end has closed its socket. TLS reports that as an error.
    fn is_end_of_input(&self) -> bool {
        match self {
            CloseReason::Eof => true,
            CloseReason::Io(error) => error.kind() == io::ErrorKind::UnexpectedEof,
            _ => false,
        }
    }
}

/// The context of a connection's task.
pub(super) struct Connection<'a> {
    config: &'a TcpConfig,
    handler: &'a Arc<dyn Handler>,
    queue: &'a Queue,
    gate: RequestGate,
}

#[derive(Default)]
struct Activity {
    /// Data was received since the last heartbeat tick.
    has_read: AtomicBool,
    /// Data was written since the last heartbeat tick.
    has_written: AtomicBool,
    /// A write is in progress.
    writing: AtomicBool,
    /// The writer should send a heartbeat.
    heartbeat_due: AtomicBool,
}

/// The batch being written. It outlives the write future, so that unsent messages can be reported
/// if the connection closes mid-write.
struct Outgoing {
    envelopes: Vec<Envelope>,
    batch: Batch,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        config: &'a TcpConfig,
        handler: &'a Arc<dyn Handler>,
        queue: &'a Queue,
    ) -> Connection<'a> {
        Connection {
            config,
            handler,
            queue,
            gate: RequestGate::default(),
        }
    }

    /// Closes an incoming connection once its queued messages are written. It admits no further
    /// request, because the reply could not be queued.
    pub(super) fn close(&self) {
        self.gate.close();
        self.queue.close();
    }

    /// Admits no further request, and tells the client so. Replies are still sent.
    pub(super) fn stop_admitting(&self) {
        self.gate.close();
        self.queue.wake();
    }

    /// Runs the connection until it closes or `replaced` completes. Returns the reason, and the
    /// messages that are known not to have been sent.
    pub(super) async fn run(
        &self,
        established: Established,
        replaced: impl Future<Output = &'static str>,
    ) -> (CloseReason, Vec<Envelope>) {
        let Established {
            stream,
            decoder,
            buffer,
            peer,
            keys,
            ..
        } = established;
        let mut outgoing = Outgoing {
            envelopes: Vec::new(),
            batch: Batch::of_version(peer.version),
        };
        let ending = match (stream, keys) {
            (Stream::Plain(mut stream), None) => {
                let (read, write) = stream.split();
                let incoming = (read, decoder, buffer);
                let drive = self.drive(incoming, write, &mut outgoing, &peer, replaced);
                drive.await
            }
            (Stream::Plain(mut stream), Some(keys)) => {
                let (read, write) = stream.split();
                let read = Reader::new(read, keys.decryptor, buffer);
                let incoming = (read, decoder, BytesMut::new());
                let write = Writer::new(write, keys.encryptor);
                let drive = self.drive(incoming, write, &mut outgoing, &peer, replaced);
                // Boxed, so that the task of a plaintext connection is not sized for the larger
                // futures.
                Box::pin(drive).await
            }
            (Stream::Tls(stream), _) => {
                let (read, write) = tokio::io::split(stream);
                let incoming = (read, decoder, buffer);
                let drive = self.drive(incoming, write, &mut outgoing, &peer, replaced);
                Box::pin(drive).await
            }
        };
        if self.queue.resume() && ending.is_end_of_input() {
            return (CloseReason::Paused, Vec::new());
        }
        let mut undelivered = outgoing.unwritten();
        undelivered.append(&mut self.queue.drain());
        (ending, undelivered)
    }

    async fn drive(
        &self,
        (read, decoder, buffer): (impl AsyncRead + Unpin, Decoder, BytesMut),
        write: impl AsyncWrite + Unpin,
        outgoing: &mut Outgoing,
        peer: &PeerInfo,
        replaced: impl Future<Output = &'static str>,
    ) -> CloseReason {
        let activity = Activity::default();
        tokio::select! {
            ending = self.read(read, decoder, buffer, peer, &activity) => ending,
            ending = self.write(write, outgoing, peer, &activity) => ending,
            ending = self.watch(peer, &activity) => ending,
            reason = replaced => CloseReason::Replaced(reason),
        }
    }

    async fn read(
        &self,
        mut stream: impl AsyncRead + Unpin,
        mut decoder: Decoder,
        mut buffer: BytesMut,
        peer: &PeerInfo,
        activity: &Activity,
    ) -> CloseReason {
        let mut delayed = DelayedMessages::default();
        let mut received = Vec::new();
        loop {
            let arrived =
                self.receive(&mut decoder, &mut buffer, peer, &mut received, &mut delayed);
            if let Err(error) = arrived {
                return error.into();
            }
            decoder.room(&mut buffer);
            let read = match delayed.due() {
                None => stream.read_buf(&mut buffer).await,
                Some(due) => tokio::select! {
                    read = stream.read_buf(&mut buffer), if delayed.has_capacity() => read,
                    () = sleep_until(due) => {
                        delayed.release(|envelope| self.handler.message(peer, envelope));
                        continue;
                    }
                },
            };
            match read {
                Ok(0) => return CloseReason::Eof,
                Ok(_) if self.config.faults.rejects(&peer.name) => return CloseReason::Cut,
                Ok(_) if self.config.faults.is_deaf_to(&peer.name) => {}
                Ok(_) => {
                    activity.has_read.store(true, Ordering::Relaxed);
                    self.handler.received_data(&peer.name);
                }
                Err(error) => return error.into(),
            }
        }
    }

    /// Decodes and delivers all complete frames. `received` is scratch space, empty before and
    /// after.
    fn receive(
        &self,
        decoder: &mut Decoder,
        buffer: &mut BytesMut,
        peer: &PeerInfo,
        received: &mut Vec<Envelope>,
        delayed: &mut DelayedMessages,
    ) -> Result<(), FrameError> {
        loop {
            let decoded = self.decode(decoder, buffer, peer, received);
            if !received.is_empty() {
                self.deliver(peer, received, delayed);
            }
            if !decoded? {
                return Ok(());
            }
        }
    }

    /// Decodes up to [`MAX_DELIVERY_BATCH`] messages into `received`. Returns whether there may be
    /// more.
    fn decode(
        &self,
        decoder: &mut Decoder,
        buffer: &mut BytesMut,
        peer: &PeerInfo,
        received: &mut Vec<Envelope>,
    ) -> Result<bool, FrameError> {
        let is_cut = self.config.faults.is_deaf_to(&peer.name);
        while let Some(frame) = decoder.next(buffer)? {
            match frame.kind() {
                _ if is_cut => {}
                Kind::Beat => {
                    if let Some(first_unread) = close_notice::parse(frame.header()) {
                        self.handler.closing(&peer.name, first_unread);
                    }
                }
                Kind::Message | Kind::Plain => {
                    let envelope = frame.into_message()?;
                    if !peer.may_say(&envelope.message) {
                        return Err(FrameError::NotAClients);
                    }
                    if self.gate.admit(&envelope.message) {
                        received.push(envelope);
                    }
                    if received.len() == MAX_DELIVERY_BATCH {
                        return Ok(true);
                    }
                }
                Kind::Handshake => return Err(FrameError::OutOfPlace(Kind::Handshake)),
            }
        }
        Ok(false)
    }

    fn deliver(
        &self,
        peer: &PeerInfo,
        received: &mut Vec<Envelope>,
        delayed: &mut DelayedMessages,
    ) {
        match self.config.faults.delay(&peer.name) {
            None if delayed.is_empty() => self.handler.messages(peer, received),
            delay => {
                let due = Instant::now() + delay.unwrap_or_default();
                received
                    .drain(..)
                    .for_each(|envelope| delayed.push(envelope, due));
            }
        }
    }

    async fn write(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        outgoing: &mut Outgoing,
        peer: &PeerInfo,
        activity: &Activity,
    ) -> CloseReason {
        let mut is_notice_due = peer.role == Role::Client;
        loop {
            outgoing.clear();
            let taken = self.queue.take(&mut outgoing.envelopes);
            if self.config.faults.drops(&peer.name) {
                if self.config.faults.rejects(&peer.name) {
                    return CloseReason::Cut;
                }
                outgoing.clear();
                if taken != Taken::Some {
                    self.queue.woken().await;
                }
                continue;
            }
            match taken {
                Taken::Some => {
                    let oversized = outgoing.encode();
                    self.report_rejected(peer, oversized);
                }
                _ if activity.heartbeat_due.swap(false, Ordering::Relaxed) => {
                    outgoing.batch.push_bare(Kind::Beat, &[]);
                }
                Taken::NotBefore(due) => {
                    tokio::select! {
                        () = sleep_until(due) => {}
                        () = self.queue.woken() => {}
                    }
                }
                Taken::Nothing | Taken::Closed if is_notice_due && self.gate.is_closed() => {
                    is_notice_due = false;
                    outgoing.batch.push_bare(Kind::Beat, &self.gate.notice());
                }
                Taken::Nothing => {
                    self.queue.woken().await;
                    // Let other senders run first, including those that become ready meanwhile, so
                    // that their messages share this write. A write costs as much as all other work
                    // on a message.
                    yield_now().await;
                    yield_now().await;
                }
                Taken::Closed => {
                    // Wait for the peer to close after reading everything. Closing now could lose
                    // the last bytes, because unread heartbeats would turn the close into a reset.
                    return match stream.shutdown().await {
                        Ok(()) => pending().await,
                        Err(error) => error.into(),
                    };
                }
            }
            activity.writing.store(true, Ordering::Relaxed);
            while !outgoing.batch.is_done() {
                let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
                let filled = outgoing.batch.fill(&mut slices);
                match stream.write_vectored(&slices[..filled]).await {
                    Ok(0) => return io::Error::from(io::ErrorKind::WriteZero).into(),
                    Ok(bytes) => outgoing.batch.advance(bytes),
                    Err(error) => return error.into(),
                }
                activity.has_written.store(true, Ordering::Relaxed);
            }
            // Only an encrypted connection buffers data.
            if let Err(error) = stream.flush().await {
                return error.into();
            }
            activity.writing.store(false, Ordering::Relaxed);
        }
    }

    /// Schedules heartbeats, detects a hung peer, and reports messages that the queue rejected.
    async fn watch(&self, peer: &PeerInfo, activity: &Activity) -> CloseReason {
        let timings = &self.config.timings;
        let mut beat = interval_at(Instant::now() + timings.beat, timings.beat);
        // After a pause of this process, give the peer its full timeout again.
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut silent = 0;
        let mut stalled = 0;
        loop {
            tokio::select! {
                _ = beat.tick() => {
                    silent = match activity.has_read.swap(false, Ordering::Relaxed) {
                        true => 0,
                        false => silent + 1,
                    };
                    if silent >= timings.silent_beats {
                        return CloseReason::Silent(silent);
                    }
                    let has_written = activity.has_written.swap(false, Ordering::Relaxed);
                    stalled = match activity.writing.load(Ordering::Relaxed) && !has_written {
                        true => stalled + 1,
                        false => 0,
                    };
                    if stalled >= timings.stuck_beats {
                        return CloseReason::WriteStalled(stalled);
                    }
                    if !has_written {
                        activity.heartbeat_due.store(true, Ordering::Relaxed);
                        self.queue.wake();
                    }
                }
                () = self.queue.overflowed() => {
                    self.report_rejected(peer, self.queue.take_rejected());
                }
            }
        }
    }

    fn report_rejected(&self, peer: &PeerInfo, rejected: Vec<Envelope>) {
        if !rejected.is_empty() {
            self.handler.overloaded(&peer.name, rejected);
        }
    }
}

impl Outgoing {
    fn clear(&mut self) {
        self.envelopes.clear();
        self.batch.clear();
    }

    /// Encodes the envelopes. Removes and returns those that cannot be encoded, such as oversized
    /// ones.
    fn encode(&mut self) -> Vec<Envelope> {
        let batch = &mut self.batch;
        let rejected = self.envelopes.extract_if(.., |envelope| {
            let pushed = batch.push(envelope);
            if let Err(error) = &pushed {
                tracing::error!(%error, "failed to encode a message; dropping it");
            }
            pushed.is_err()
        });
        rejected.collect()
    }

    /// Removes and returns the messages that were not written completely, which the peer cannot
    /// have decoded.
    fn unwritten(&mut self) -> Vec<Envelope> {
        self.envelopes.split_off(self.batch.messages_written())
    }
}

/// Received messages that are held back by an injected delay.
#[derive(Default)]
struct DelayedMessages(VecDeque<(Instant, Envelope)>);

impl DelayedMessages {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_capacity(&self) -> bool {
        self.0.len() < MAX_DELAYED_MESSAGES
    }

    fn due(&self) -> Option<Instant> {
        self.0.front().map(|(due, _)| *due)
    }

    fn push(&mut self, envelope: Envelope, due: Instant) {
        let last = self.0.back().map(|(last, _)| *last);
        self.0
            .push_back((last.map_or(due, |last| last.max(due)), envelope));
    }

    fn release(&mut self, mut deliver: impl FnMut(Envelope)) {
        let now = Instant::now();
        while self.due().is_some_and(|due| due <= now) {
            if let Some((_, envelope)) = self.0.pop_front() {
                deliver(envelope);
            }
        }
    }
}
