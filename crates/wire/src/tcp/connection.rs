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
use crate::hang_up::read_to_hang_up;
use crate::tcp::TcpConfig;
use crate::tcp::close_notice::{self, RequestGate};
use crate::tcp::encrypted::{Reader, Writer};
use crate::tcp::handshake::Established;
use crate::tcp::queue::{Queue, Taken};
use crate::tcp::send_time::ConnectionClock;
use crate::tcp::stream::Stream;
use crate::transport::{Handler, SendTime};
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

/// The other end of a connection.
struct Remote {
    peer: PeerInfo,
    clock: ConnectionClock,
}

/// The messages that were decoded but not yet delivered.
#[derive(Default)]
struct Incoming {
    /// Empty between two reads.
    received: Vec<Envelope>,
    /// The send time of `received`, and of further messages until the sender reports another.
    sent: SendTime,
    delayed: DelayedMessages,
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
            clock,
            ..
        } = established;
        let mut outgoing = Outgoing {
            envelopes: Vec::new(),
            batch: Batch::of_version(peer.version),
        };
        let remote = Remote { peer, clock };
        let ending = match (stream, keys) {
            (Stream::Plain(mut stream), None) => {
                let (read, write) = stream.split();
                let incoming = (read, decoder, buffer);
                let drive = self.drive(incoming, write, &mut outgoing, &remote, replaced);
                drive.await
            }
            (Stream::Plain(mut stream), Some(keys)) => {
                let (read, write) = stream.split();
                let read = Reader::new(read, keys.decryptor, buffer);
                let incoming = (read, decoder, BytesMut::new());
                let write = Writer::new(write, keys.encryptor);
                let drive = self.drive(incoming, write, &mut outgoing, &remote, replaced);
                // Boxed, so that the task of a plaintext connection is not sized for the larger
                // futures.
                Box::pin(drive).await
            }
            (Stream::Tls(stream), _) => {
                let (read, write) = tokio::io::split(stream);
                let incoming = (read, decoder, buffer);
                let drive = self.drive(incoming, write, &mut outgoing, &remote, replaced);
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
        remote: &Remote,
        replaced: impl Future<Output = &'static str>,
    ) -> CloseReason {
        let activity = Activity::default();
        tokio::select! {
            ending = self.read(read, decoder, buffer, remote, &activity) => ending,
            ending = self.write(write, outgoing, remote, &activity) => ending,
            ending = self.watch(remote, &activity) => ending,
            reason = replaced => CloseReason::Replaced(reason),
        }
    }

    async fn read(
        &self,
        mut stream: impl AsyncRead + Unpin,
        mut decoder: Decoder,
        mut buffer: BytesMut,
        remote: &Remote,
        activity: &Activity,
    ) -> CloseReason {
        let peer = &remote.peer;
        let mut incoming = Incoming::default();
        loop {
            let is_abandoned = remote.clock.is_acceptor()
                && !buffer.is_empty()
                && self.handler.has_just_stalled()
                && read_to_hang_up(&mut stream, &mut buffer);
            if is_abandoned {
                incoming.sent = SendTime::Abandoned;
            }
            if let Err(error) = self.receive(&mut decoder, &mut buffer, remote, &mut incoming) {
                return error.into();
            }
            if is_abandoned {
                return CloseReason::Eof;
            }
            decoder.room(&mut buffer);
            let delayed = &mut incoming.delayed;
            let read = match delayed.due() {
                None => stream.read_buf(&mut buffer).await,
                Some(due) => tokio::select! {
                    read = stream.read_buf(&mut buffer), if delayed.has_capacity() => read,
                    () = sleep_until(due) => {
                        delayed.release(|sent, envelope| {
                            self.handler.messages_sent_at(peer, sent, &mut vec![envelope]);
                        });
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

    /// Decodes and delivers all complete frames.
    fn receive(
        &self,
        decoder: &mut Decoder,
        buffer: &mut BytesMut,
        remote: &Remote,
        incoming: &mut Incoming,
    ) -> Result<(), FrameError> {
        let decoded = self.decode(decoder, buffer, remote, incoming);
        self.deliver(&remote.peer, incoming);
        decoded
    }

    /// Decodes all complete frames, and delivers the messages except for their last batch.
    fn decode(
        &self,
        decoder: &mut Decoder,
        buffer: &mut BytesMut,
        Remote { peer, clock }: &Remote,
        incoming: &mut Incoming,
    ) -> Result<(), FrameError> {
        let is_cut = self.config.faults.is_deaf_to(&peer.name);
        while let Some(frame) = decoder.next(buffer)? {
            match frame.kind() {
                _ if is_cut => {}
                Kind::Beat => {
                    if let Some(first_unread) = close_notice::parse(frame.header()) {
                        self.handler.closing(&peer.name, first_unread);
                    } else if let Some(sent_at) = clock.receive(frame.header(), Instant::now())
                        && incoming.sent != SendTime::Abandoned
                        && incoming.sent != SendTime::NotBefore(sent_at)
                    {
                        self.deliver(peer, incoming);
                        incoming.sent = SendTime::NotBefore(sent_at);
                    }
                }
                Kind::Message | Kind::Plain => {
                    let envelope = frame.into_message()?;
                    if !peer.may_say(&envelope.message) {
                        return Err(FrameError::NotAClients);
                    }
                    if self.gate.admit(&envelope.message) {
                        incoming.received.push(envelope);
                    }
                    if incoming.received.len() == MAX_DELIVERY_BATCH {
                        self.deliver(peer, incoming);
                    }
                }
                Kind::Handshake => return Err(FrameError::OutOfPlace(Kind::Handshake)),
            }
        }
        Ok(())
    }

    fn deliver(&self, peer: &PeerInfo, incoming: &mut Incoming) {
        let Incoming {
            received,
            sent,
            delayed,
        } = incoming;
        if received.is_empty() {
            return;
        }
        match self.config.faults.delay(&peer.name) {
            None if delayed.is_empty() => self.handler.messages_sent_at(peer, *sent, received),
            delay => {
                let due = Instant::now() + delay.unwrap_or_default();
                received
                    .drain(..)
                    .for_each(|envelope| delayed.push(envelope, *sent, due));
            }
        }
    }

    async fn write(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        outgoing: &mut Outgoing,
        Remote { peer, clock }: &Remote,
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
                if !matches!(taken, Taken::Some { .. }) {
                    self.queue.woken().await;
                }
                continue;
            }
            match taken {
                Taken::Some { pushed_at } => {
                    if let Some(send_time) = pushed_at.and_then(|at| clock.send_time(at)) {
                        outgoing.batch.push_bare(Kind::Beat, &send_time);
                    }
                    let oversized = outgoing.encode();
                    self.report_rejected(peer, oversized);
                }
                _ if activity.heartbeat_due.swap(false, Ordering::Relaxed) => {
                    let reading = clock.reading(Instant::now());
                    let header = reading.as_slice().as_flattened();
                    outgoing.batch.push_bare(Kind::Beat, header);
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
    async fn watch(&self, Remote { peer, clock }: &Remote, activity: &Activity) -> CloseReason {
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
                    if !has_written || clock.is_acceptor() {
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
struct DelayedMessages(VecDeque<DelayedMessage>);

struct DelayedMessage {
    due: Instant,
    sent: SendTime,
    envelope: Envelope,
}

impl DelayedMessages {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_capacity(&self) -> bool {
        self.0.len() < MAX_DELAYED_MESSAGES
    }

    fn due(&self) -> Option<Instant> {
        self.0.front().map(|first| first.due)
    }

    fn push(&mut self, envelope: Envelope, sent: SendTime, due: Instant) {
        let due = self.0.back().map_or(due, |last| last.due.max(due));
        self.0.push_back(DelayedMessage {
            due,
            sent,
            envelope,
        });
    }

    fn release(&mut self, mut deliver: impl FnMut(SendTime, Envelope)) {
        let now = Instant::now();
        while self.due().is_some_and(|due| due <= now) {
            if let Some(message) = self.0.pop_front() {
                deliver(message.sent, message.envelope);
            }
        }
    }
}
