//! Drives one client connection.
//!
//! A connection works in turns. A turn parses the buffered input, starts the requests, and writes
//! the ready replies with one system call. The connection then waits for more input, for results,
//! or for the socket to become writable.
//!
//! For backpressure, it stops reading while the client does not read its replies or too many
//! requests are in flight.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rkv_resp::{ProtocolError, Reply, RequestParser};
use tokio::io::AsyncWriteExt;

use self::traffic_pattern::{PatternDetector, TrafficPattern};
use self::transaction_state::Transaction;
use crate::net::slow_clients::TransferTimer;
use crate::net::socket::{ByteStream, Parked, Socket, discard};
use crate::pipeline::Pipeline;
use crate::quorum::prefetch::{LookAhead, ParsedRequest};
use crate::raft::watches::Watches;
use crate::replication::wait::WaitContext;
use crate::replies::output::{MAX_SLICES, Output};
use crate::replies::queue::ReplyOptions;
use crate::server::Admitted;
use crate::server::buffers::{BUFFERS_FULL, FREE_BYTES};
use crate::session::{Continuation, Session};

mod acl;
mod custom;
mod dispatch;
mod feeds;
mod observed;
mod sync;
pub(crate) mod traffic_pattern;
mod transaction_state;
mod transactions;
mod tunnelled;
mod wait;

/// Maximum number of requests (or keys of a multi-key request) per turn. The connection then writes
/// its replies and yields.
const MAX_TURN_REQUESTS: usize = 256;
/// Minimum and maximum size of a read. Within a large value, a read may be as large as the input
/// already buffered.
const READ_BYTES: std::ops::RangeInclusive<usize> = (16 << 10)..=(64 << 10);
/// Approximate size of the chunks in which Pub/Sub messages are written.
const MESSAGES_BYTES: usize = 64 << 10;
/// How long a closing connection waits for its last results and for the client to read them.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long input is drained after a fatal error reply. Closing a socket with unread input could
/// lose the error.
const LINGER: Duration = Duration::from_secs(1);
/// How long input is drained at shutdown. A request that arrives just then would reset the
/// connection before the client has read its replies.
const LINGER_AT_STOP: Duration = Duration::from_millis(300);
/// How long a continuously active client is still served during shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The reply to input that [`Connection::is_abandoned`].
const ABANDONED: &str = "TRYAGAIN this node has stalled and the client has closed its connection; \
                         no further command was executed";

/// A client connection.
pub(crate) struct Connection {
    session: Session,
    /// The login of a Rust client. `None` for a client of the Redis listener.
    login: Option<tunnelled::Login>,
    parser: RequestParser,
    ahead: LookAhead,
    pipeline: Pipeline,
    /// The transaction, from MULTI until EXEC has started its last command.
    transaction: Option<Box<Transaction>>,
    /// The watched keys on a Raft keyspace.
    watches: Option<Arc<Watches>>,
    /// A WATCH was rejected and no transaction has been attempted since, so the next one may depend
    /// on it.
    has_rejected_watch: bool,
    /// A WATCH on another keyspace has replaced earlier ones.
    has_dropped_watch: bool,
    /// EXEC was read, and not all of its commands have completed.
    is_committed: bool,
    /// The number of replies up to the last element of the latest reply to EXEC.
    exec_end: u64,
    pause: observed::PauseState,
    wait_context: WaitContext,
    /// The second step of the command in flight, and the options of its reply.
    continuation: Option<(ReplyOptions, Continuation)>,
    input: BytesMut,
    /// The size of the next read.
    read_bytes: usize,
    output: Output,
    /// The name of the most recently parsed command.
    command: &'static str,
    /// The client has closed its sending side.
    is_ended: bool,
    /// When the connection began to close. No requests are started after that.
    closing: Option<Instant>,
    /// The connection is closing after a protocol error or a rejection.
    closes_after_error: bool,
    /// When this connection noticed that the node is shutting down.
    stopping: Option<Instant>,
    /// Progress of a partially received request.
    request_timer: TransferTimer,
    /// Progress of replies that the socket has not accepted.
    reply_timer: TransferTimer,
    pattern_detector: PatternDetector,
    /// The thread's turn counter at this connection's last turn with requests.
    last_turn: u64,
    /// Dropped last: while the client is listed, the output limit expects its output to be freed.
    admitted: Admitted,
}

/// A connection that is migrating to another runtime.
pub(crate) struct Migration {
    pub(crate) connection: Connection,
    pub(crate) stream: Parked,
}

/// How a turn ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// All buffered requests have been started.
    Idle,
    /// Too many requests are in flight, or too much output is unsent.
    Full,
    /// CLIENT PAUSE holds back the next request.
    Paused,
    /// The turn's budget is used up, and the connection must yield.
    More,
}

/// Why a connection stops running on its current runtime.
#[derive(PartialEq, Eq)]
enum End {
    /// It migrates to another runtime.
    Migrates,
    /// The client disconnected or is too slow.
    Lost,
    /// All requests have been answered, or the client was killed.
    Over,
}

/// The event that woke a connection.
enum Wakeup {
    /// Results or Pub/Sub messages are available.
    Results,
    /// This many bytes were read; 0 means end of input.
    Read(usize),
    /// The socket is writable.
    Writable,
    /// The node is shutting down.
    Stop,
    /// The client disconnected, is too slow, or was killed.
    Over,
}

impl Connection {
    pub(crate) fn new(admitted: Admitted) -> Connection {
        let session = Session::new(admitted.server.clone(), admitted.client.clone());
        Connection {
            parser: RequestParser::new(session.limits()),
            pipeline: Pipeline::new(admitted.server.clone(), admitted.client.clone()),
            login: None,
            ahead: LookAhead::default(),
            transaction: None,
            watches: None,
            has_rejected_watch: false,
            has_dropped_watch: false,
            is_committed: false,
            exec_end: 0,
            pause: observed::PauseState::default(),
            continuation: None,
            wait_context: WaitContext::default(),
            session,
            admitted,
            input: BytesMut::new(),
            read_bytes: *READ_BYTES.start(),
            output: Output::default(),
            command: "NULL",
            is_ended: false,
            closing: None,
            closes_after_error: false,
            stopping: None,
            request_timer: TransferTimer::default(),
            reply_timer: TransferTimer::default(),
            pattern_detector: PatternDetector::default(),
            last_turn: 0,
        }
    }

    /// Returns the client's traffic pattern.
    pub(crate) fn traffic_pattern(&self) -> TrafficPattern {
        self.pattern_detector.now()
    }

    /// Runs until the client disconnects or violates the protocol, or the node shuts down. Returns
    /// the connection if it must migrate to another runtime.
    pub(crate) async fn run(mut self, mut stream: impl Socket) -> Option<Box<Migration>> {
        let end = self.serve(&mut stream).await;
        if end != End::Migrates {
            self.pipeline.stop_waiting();
        }
        match end {
            End::Migrates => return self.leave(stream),
            End::Lost => {}
            End::Over => {
                if self.session.sync_options.is_requested {
                    // Boxed, so that it does not enlarge every connection's task.
                    Box::pin(self.send_rdb(&mut stream)).await;
                }
                let linger = match (self.closes_after_error, self.is_stopping()) {
                    (true, _) => Some(LINGER),
                    (false, true) => Some(LINGER_AT_STOP),
                    (false, false) => None,
                };
                stream.close_notify();
                let stream = stream.transport();
                if stream.shutdown().await.is_ok()
                    && let Some(linger) = linger
                {
                    // It is up to the client to read its replies in time.
                    let _ = tokio::time::timeout(linger, discard(stream)).await;
                }
            }
        }
        drop(stream);
        self.finish_transaction().await;
        None
    }

    /// Completes if the connection must close before it has started to run: the client was killed
    /// or did not authenticate in time, or the node is shutting down.
    pub(crate) async fn cancelled(&mut self) {
        let deadline = self.deadline().map(tokio::time::Instant::from_std);
        let mut late = pin!(until(deadline));
        poll_fn(|cx| {
            let client = &self.admitted.client;
            client.register_waker(cx.waker());
            match client.is_killed() || self.admitted.server.clients.is_stopping() {
                true => Poll::Ready(()),
                false => late.as_mut().poll(cx),
            }
        })
        .await;
    }

    async fn serve(&mut self, stream: &mut impl ByteStream) -> End {
        let traffic_pattern = self.traffic_pattern();
        self.join_pause();
        while !self.admitted.client.is_killed() {
            if self.is_abandoned(stream) {
                self.close_with_error(Reply::error(ABANDONED));
            }
            let turn = self.turn();
            // The turn may have revoked the user, whose waiting requests must not be sent.
            if self.admitted.client.is_killed() {
                break;
            }
            if self.must_interrupt() {
                self.pipeline.interrupt();
            }
            self.pipeline.send_strong(self.output.len());
            let may_send = self.pipeline.flush_writes(&mut self.output);
            if may_send && self.flush(stream).is_err() {
                return End::Lost;
            }
            // The flush may have freed output capacity.
            self.pipeline.send_strong(self.output.len());
            self.report_turn(turn);
            if self.traffic_pattern() != traffic_pattern && turn == Turn::Idle {
                return End::Migrates;
            }
            let has_room = turn == Turn::Full && !self.pipeline.is_full(self.output.len());
            if turn == Turn::More || has_room {
                tokio::task::yield_now().await;
                continue;
            }
            if self.is_over(turn) {
                break;
            }
            match self.wait(stream, turn).await {
                Wakeup::Results | Wakeup::Writable => {}
                Wakeup::Read(0) => {
                    self.is_ended = true;
                    if turn == Turn::Paused {
                        self.close();
                    }
                    self.pipeline.stop_waiting();
                }
                Wakeup::Read(bytes) => self.read(bytes),
                Wakeup::Stop => self.close(),
                Wakeup::Over => return End::Lost,
            }
        }
        End::Over
    }

    /// Returns whether the buffered input may have waited through a stall of this node, and its
    /// client has disconnected. The client may have sent newer writes to another node since.
    fn is_abandoned(&self, stream: &impl ByteStream) -> bool {
        let coordinator = self.admitted.server.node_core.coordinator();
        !self.input.is_empty()
            && self.closing.is_none()
            && coordinator.has_just_stalled()
            && stream.has_hung_up()
    }

    /// Returns whether the node is shutting down, or draining this connection.
    fn is_stopping(&self) -> bool {
        self.admitted.server.clients.is_stopping() || self.admitted.client.is_draining()
    }

    /// Returns whether the blocking commands have yet to be ended for a shutdown.
    fn must_interrupt(&self) -> bool {
        self.pipeline.blocking.is_open() && self.is_stopping()
    }

    /// Detaches the connection from its runtime.
    fn leave(self, stream: impl Socket) -> Option<Box<Migration>> {
        let connection = self;
        match stream.park() {
            Ok(stream) => Some(Box::new(Migration { connection, stream })),
            Err(error) => migration_failed(&error),
        }
    }

    /// Waits for the next event.
    async fn wait(&mut self, stream: &mut impl ByteStream, turn: Turn) -> Wakeup {
        // A paused or blocked connection keeps reading for a while, to notice that its client
        // disconnects.
        let has_room = self.input.len() < FREE_BYTES;
        let wants_input = turn == Turn::Idle || turn == Turn::Paused && has_room;
        let wants_input = wants_input && self.closing.is_none();
        let may_read = !self.is_ended && (wants_input || has_room && self.pipeline.may_block());
        let may_send = !self.pipeline.is_flushing();
        let room = if may_read { self.room() } else { 0 };
        let idle_timeout_s = self.admitted.server.clients.idle_timeout_s();
        let (ends, flush_deadline) = (self.deadline(), self.pipeline.flush_deadline());
        let deadline = ends.into_iter().chain(flush_deadline).min();
        let deadline = deadline.map(tokio::time::Instant::from_std);
        let mut late = pin!(until(deadline));
        poll_fn(|cx| {
            let client = &self.admitted.client;
            client.register_waker(cx.waker());
            if client.is_killed() {
                return Poll::Ready(Wakeup::Over);
            }
            if self.must_interrupt() {
                return Poll::Ready(Wakeup::Results);
            }
            let stops = self.closing.is_none() && self.is_stopping();
            if stops && self.stopping.get_or_insert_with(Instant::now).elapsed() >= SHUTDOWN_GRACE {
                return Poll::Ready(Wakeup::Stop);
            }
            if self.pipeline.is_waiting() && self.pipeline.inbox().poll(cx).is_ready() {
                return Poll::Ready(Wakeup::Results);
            }
            if self.admitted.server.clients.idle_timeout_s() != idle_timeout_s {
                // The deadline must be computed again.
                return Poll::Ready(Wakeup::Results);
            }
            if self.can_deliver_messages() || self.has_notices() {
                return Poll::Ready(Wakeup::Results);
            }
            if may_read && let Poll::Ready(read) = stream.poll_receive(cx, &mut self.input, room) {
                return Poll::Ready(read.map_or(Wakeup::Over, Wakeup::Read));
            }
            // All requests received before the shutdown have been answered.
            if stops && may_read && !self.pipeline.is_waiting() {
                return Poll::Ready(Wakeup::Stop);
            }
            if may_send
                && !self.output.is_empty()
                && let Poll::Ready(ready) = stream.poll_writable(cx)
            {
                return Poll::Ready(ready.map_or(Wakeup::Over, |()| Wakeup::Writable));
            }
            if deadline.is_some() {
                let is_over = flush_deadline
                    .is_none_or(|flush_deadline| ends.is_some_and(|ends| ends <= flush_deadline));
                return late.as_mut().poll(cx).map(|()| match is_over {
                    true => Wakeup::Over,
                    false => Wakeup::Results,
                });
            }
            Poll::Pending
        })
        .await
    }

    /// Returns whether Pub/Sub messages can be written now. They are not interleaved with the
    /// replies to requests in flight, or with the elements of the reply to EXEC.
    fn can_deliver_messages(&self) -> bool {
        let has_messages = || {
            self.session
                .subscriber()
                .is_some_and(|it| it.has_messages())
        };
        let is_in_exec = self
            .transaction
            .as_ref()
            .is_some_and(|it| it.is_executing());
        !is_in_exec
            && self.pipeline.is_empty()
            && !self.pipeline.is_full(self.output.len())
            && has_messages()
    }

    fn deliver_messages(&mut self) {
        self.deliver_mailbox();
        while self.can_deliver_messages()
            && let Some(subscriber) = self.session.subscriber()
        {
            let protocol = self.session.protocol();
            subscriber.deliver(protocol, MESSAGES_BYTES, &mut self.output);
        }
    }

    /// Starts buffered requests as capacity allows, and appends ready replies and messages to the
    /// output.
    fn turn(&mut self) -> Turn {
        self.follow_user();
        self.take_notices();
        // Messages that were sent before the requests arrived precede their replies.
        self.deliver_messages();
        let turn = self.take_turn();
        self.deliver_messages();
        turn
    }

    fn take_turn(&mut self) -> Turn {
        if !self.input.is_empty() || self.ahead.bytes() > 0 {
            self.pipeline.update_clock();
            self.session.follow_cluster();
            if self.admitted.client.is_killed() {
                return Turn::Idle;
            }
            self.session.refresh_scope();
            self.follow_session();
        }
        self.settle();
        for _ in 0..MAX_TURN_REQUESTS {
            if self.pipeline.is_full(self.output.len()) {
                return Turn::Full;
            }
            if !self.pipeline.begin_next_key() && !self.begin_next_request() {
                return if self.pause.is_held {
                    Turn::Paused
                } else {
                    Turn::Idle
                };
            }
            self.settle();
        }
        Turn::More
    }

    /// Starts the next request. Returns `false` if there is none.
    #[inline]
    fn begin_next_request(&mut self) -> bool {
        // The previous request may have changed the client's own user.
        self.follow_user();
        if let Some((reply_options, continuation)) = self.continuation.take() {
            let reply = continuation(&mut self.session);
            self.submit_session_reply(reply_options, reply);
            return true;
        }
        if self.transaction.is_some() && self.execute_next_queued() {
            self.exec_end = self.pipeline.started();
            return true;
        }
        if self.closing.is_some() || self.pipeline.blocking.is_cancelled() {
            return false;
        }
        let is_observed = self.is_observed();
        if !is_observed && self.batch_from_input() {
            return true;
        }
        match self.next_request() {
            Ok(Some(parsed)) if is_observed => return self.dispatch_observed(parsed),
            Ok(Some(parsed)) => self.dispatch(parsed),
            Ok(None) => return false,
            Err(error) => self.handle_parse_error(error),
        }
        true
    }

    /// Parses the next request. There is no look-ahead before authentication, because the requests
    /// after AUTH are parsed with different limits.
    fn next_request(&mut self) -> Result<Option<ParsedRequest>, ProtocolError> {
        let is_authenticated = self.session.is_authenticated();
        let scope = Some(&**self.session.scope());
        // The leader of a Raft keyspace does its own prefetching.
        let scope = scope.filter(|scope| is_authenticated && scope.strong.is_none());
        self.ahead.next(&mut self.parser, &mut self.input, scope)
    }

    /// Switches the pipeline to the session's current keyspace.
    fn follow_session(&mut self) {
        if !Arc::ptr_eq(self.session.scope(), self.pipeline.scope()) {
            self.wait_context.add(self.pipeline.scope().strong.as_ref());
            self.pipeline.switch_keyspace(self.session.scope().clone());
            self.ahead.clear_locations();
            self.session.update_tracking();
        }
    }

    /// Stops starting new requests.
    fn close(&mut self) {
        self.closing.get_or_insert_with(Instant::now);
        self.admitted.client.close();
    }

    /// Handles a parse error. An oversized request that the parser dropped fails on its own; any
    /// other error closes the connection.
    fn handle_parse_error(&mut self, error: ProtocolError) {
        if !error.is_of_dropped() {
            return self.close_with_error(error.reply());
        }
        self.parser.forget_dropped();
        self.pipeline.counted.commands += 1;
        let reply = match error {
            ProtocolError::DroppedArgument(length) => self.value_too_large(length),
            other => other.reply(),
        };
        let reply_options = self.session.next_reply_options();
        self.reject(reply_options, None, reply);
    }

    fn close_with_error(&mut self, reply: Reply) {
        let reply_options = self.session.next_reply_options();
        self.pipeline.answered(reply_options, reply);
        self.closes_after_error = true;
        self.pipeline.interrupt();
        self.close();
    }

    fn is_over(&self, turn: Turn) -> bool {
        let is_last = self.closing.is_some() || (self.is_ended && turn == Turn::Idle);
        let is_answered = is_last && self.pipeline.is_empty();
        (is_answered || self.pipeline.blocking.is_finished()) && self.output.is_empty()
    }

    // Socket I/O.

    /// Returns the size of the next read. Beyond the normal read size, the buffer at most doubles,
    /// whatever length the client claims. Frees an empty input buffer, because most connections are
    /// idle most of the time.
    fn room(&mut self) -> usize {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let missing = self.parser.missing(&self.input);
        let max_bytes = self.input.len().max(*READ_BYTES.end());
        missing.clamp(self.read_bytes, max_bytes)
    }

    fn read(&mut self, bytes: usize) {
        self.pipeline.counted.input_bytes += bytes as u64;
        self.request_timer.moved(bytes);
        self.admitted.client.set_input_size(self.input.len());
        self.read_bytes = if bytes >= self.read_bytes {
            self.read_bytes.saturating_mul(2).min(*READ_BYTES.end())
        } else {
            *READ_BYTES.start()
        };
        if self.input.len() > FREE_BYTES && self.admitted.server.is_over_buffer_budget() {
            self.close_with_error(Reply::error(BUFFERS_FULL));
        }
    }

    /// Writes as much output as the socket accepts.
    fn flush(&mut self, stream: &mut impl ByteStream) -> io::Result<()> {
        while !self.output.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let count = self.output.slices(&mut slices);
            match stream.send(&slices[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.output.sent(bytes);
                    self.pipeline.counted.output_bytes += bytes as u64;
                    self.reply_timer.moved(bytes);
                    self.admitted.client.output.record_progress();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.reply_timer.begin(Instant::now());
                    let client = &self.admitted.client;
                    client.output.record_full_socket(client.since.elapsed());
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.reply_timer.end();
        Ok(())
    }

    /// Publishes the turn's statistics and buffer sizes, and updates the slow-client timer.
    fn report_turn(&mut self, turn: Turn) {
        self.update_transaction_state();
        let is_partial = turn == Turn::Idle && !self.input.is_empty();
        if self.pipeline.counted.commands > 0 || !is_partial {
            self.request_timer.end();
        }
        if is_partial {
            self.request_timer.begin(Instant::now());
        }
        let transaction = self.transaction.as_ref().map(|it| (it.len(), it.bytes()));
        let commands = self.pipeline.counted.commands;
        if commands > 0 {
            self.pattern_detector
                .record_work(commands, self.pipeline.take_read_steps());
            let requests = usize::try_from(commands).unwrap_or(usize::MAX);
            rkv_yielding::client_has_a_turn(&mut self.last_turn, requests);
            let mut info = self.admitted.client.info.lock();
            info.last = self.pipeline.now();
            info.command = self.command;
            info.transaction = transaction;
            let watches = self.watches.as_ref();
            info.watched_keys = watches.map_or(0, |it| it.key_count());
        }
        self.admitted.server.stats.add(&mut self.pipeline.counted);
        let input = self.input.len() + self.ahead.bytes();
        let [output, replies] = [self.output.len(), self.pipeline.bytes()];
        let room = self.input.capacity() - self.input.len();
        self.admitted
            .client
            .set_buffer_sizes(input, room, output, replies);
        let is_blocked = self.pipeline.is_blocked() || turn == Turn::Paused;
        self.admitted.client.set_blocked(is_blocked);
        self.pipeline.unblocking.finish();
        self.report_drained();
        let queued = transaction.map_or(0, |(_, bytes)| bytes);
        self.record_buffers(input + queued, self.output.memory_bytes() + replies);
    }

    /// Counts the connection's requests and unread replies against the shared budget.
    fn record_buffers(&mut self, request_bytes: usize, reply_bytes: usize) {
        let client = &self.admitted.client;
        self.pipeline.buffers.record(request_bytes + reply_bytes);
        let has_grown = reply_bytes > client.output.unread_bytes().max(FREE_BYTES);
        client
            .output
            .set_unsent(reply_bytes, self.output.shared_bytes());
        if has_grown {
            client.output_limit.enforce();
        }
    }

    /// Returns the time at which the connection closes unless it makes progress.
    fn deadline(&self) -> Option<Instant> {
        let patience = &self.admitted.server.config.patience;
        let auth_deadline = (!self.session.is_authenticated())
            .then_some(self.admitted.client.since + patience.auth);
        let request_deadline = self.request_timer.until(patience.slow);
        let reply_deadline = self.reply_timer.until(patience.slow);
        // As in Redis, QUIT waits for a blocking command before it.
        let may_wait = self.pipeline.is_blocked() && self.pipeline.blocking.is_open();
        let closing = self.closing.filter(|_| !may_wait);
        let close_deadline = closing.map(|since| since + CLOSE_TIMEOUT);
        let all = [
            auth_deadline,
            request_deadline,
            reply_deadline,
            close_deadline,
            self.idle_deadline(),
        ];
        all.into_iter().flatten().min()
    }

    /// Returns when the parameter `timeout` closes the connection. As in Redis, it spares blocked
    /// and paused clients, subscribers and monitors.
    fn idle_deadline(&self) -> Option<Instant> {
        let timeout = Duration::from_secs(self.admitted.server.clients.idle_timeout_s());
        let applies = !timeout.is_zero()
            && self.login.is_none()
            && self.pipeline.is_empty()
            && self.output.is_empty()
            && !self.pause.is_held
            && self.session.monitor.is_none()
            && self.session.subscriber().is_none();
        applies.then(|| self.pipeline.now() + timeout)
    }
}

async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Logs a failed migration.
pub(crate) fn migration_failed(error: &io::Error) -> Option<Box<Migration>> {
    tracing::warn!(target: "rkv_node::redis::threads", "closed a Redis connection that failed to migrate to another runtime: {error}");
    None
}
