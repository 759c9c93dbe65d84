//! Runs one connection.
//!
//! It works in turns. A turn parses what came, begins what is asked, and writes the replies that are there with one call;
//! then the connection waits for whatever comes first: bytes, answers, or room to write. It reads no more while its client
//! does not take its replies, or while too much is in flight.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rkv_kv::{KvError, Located};
use rkv_resp::command::{by_text, find};
use rkv_resp::{Arguments, CommandError, Name, ProtocolError, Reply, Request, RequestParser};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::commands::{self, Answer, Function, Work};
use super::output::{Output, SLICES};
use super::pace::Pace;
use super::pipeline::Pipeline;
use super::prefetch::{Ahead, Known};
use super::server::{Admitted, FREE_BYTES};
use super::session::Session;
use super::slots::Manner;
use super::socket::Socket;
use super::strong::Watches;
use super::threads::{self, Habit, Habits, Moving};
use super::transaction::Transaction;

pub(crate) mod rights;
mod strong;
mod transactions;

/// Requests (and keys of one request) in a turn; then replies leave, and other connections have their turn.
const TURN: usize = 256;
/// The least and the most that one read asks for; within a large value as much as has come of it.
const READ_BYTES: std::ops::RangeInclusive<usize> = (16 << 10)..=(64 << 10);
/// Messages leave in pieces of about this size.
const MESSAGES_BYTES: usize = 64 << 10;
/// A connection that is to close waits so long for its last answers, and for its client to take them.
const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// So long is read and thrown away what a client sent that is told an error and closed: else the error could be lost.
const LINGER: Duration = Duration::from_secs(1);
/// The same where the node stops: what a client sends just then would end the connection before it has read its answers.
const LINGER_AT_STOP: Duration = Duration::from_millis(300);
/// So long a client that never pauses is still answered when the node stops.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// One connection.
pub(crate) struct Connection {
    admitted: Admitted,
    session: Session,
    parser: RequestParser,
    ahead: Ahead,
    pipeline: Pipeline,
    /// From MULTI until the last command behind EXEC has begun.
    transaction: Option<Box<Transaction>>,
    /// The same on a strong keyspace, until EXEC.
    queued: Option<Box<strong::Queued>>,
    /// What it watches on a strong keyspace.
    watches: Option<Arc<Watches>>,
    /// A WATCH was refused, and no transaction was tried since: the next one may rely on it.
    has_refused_watch: bool,
    /// EXEC was read, and not all behind it has ended.
    is_committed: bool,
    input: BytesMut,
    /// What the next read asks for.
    read_bytes: usize,
    output: Output,
    /// The command parsed last.
    command: &'static str,
    /// Nothing more will come.
    is_ended: bool,
    /// Nothing more is begun, since then.
    closing: Option<Instant>,
    /// Its place in the stream is lost, or it was refused.
    is_refused: bool,
    /// Since when the node stops, as far as this connection has noticed.
    stopping: Option<Instant>,
    /// The request that has not wholly come.
    arriving: Pace,
    /// The replies that the socket does not take.
    leaving: Pace,
    habits: Habits,
    /// When it had a turn with requests last, by the count of its thread.
    last_turn: u64,
}

/// How a turn ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// All that came is begun.
    Idle,
    /// Too much is under way, or written and not taken.
    Full,
    /// Others are to have their turn first.
    More,
}

/// Why a connection goes on no longer here.
#[derive(PartialEq, Eq)]
enum End {
    /// It is to go on on other threads.
    Moves,
    /// Its client is gone, or too slow.
    Lost,
    /// All that it asked is answered, or it was killed.
    Over,
}

/// What a connection waited for.
enum News {
    /// Answers to what is under way.
    Answers,
    /// So many bytes came; none: the client sends no more.
    Read(usize),
    /// The socket takes more.
    Room,
    /// The node stops.
    Stop,
    /// The client is gone, too slow, or was killed.
    Over,
}

impl Connection {
    pub(crate) fn new(admitted: Admitted) -> Connection {
        let session = Session::new(admitted.server.clone(), admitted.client.clone());
        Connection {
            parser: RequestParser::new(session.limits()),
            pipeline: Pipeline::new(admitted.server.clone(), admitted.client.clone()),
            ahead: Ahead::default(),
            transaction: None,
            queued: None,
            watches: None,
            has_refused_watch: false,
            is_committed: false,
            session,
            admitted,
            input: BytesMut::new(),
            read_bytes: *READ_BYTES.start(),
            output: Output::default(),
            command: "NULL",
            is_ended: false,
            closing: None,
            is_refused: false,
            stopping: None,
            arriving: Pace::default(),
            leaving: Pace::default(),
            habits: Habits::default(),
            last_turn: 0,
        }
    }

    /// How its client sends its requests.
    pub(crate) fn habit(&self) -> Habit {
        self.habits.now()
    }

    /// Goes on until the client leaves, breaks the protocol, or the node stops; or until it is to go on elsewhere.
    pub(crate) async fn run(mut self, mut stream: impl Socket) -> Option<Box<Moving>> {
        let end = self.serve(&mut stream).await;
        if end != End::Moves {
            self.pipeline.stop_waiting();
        }
        match end {
            End::Moves => return self.leave(stream),
            End::Lost => {}
            End::Over => {
                let linger = match (self.is_refused, self.stopping) {
                    (true, _) => Some(LINGER),
                    (false, Some(_)) => Some(LINGER_AT_STOP),
                    (false, None) => None,
                };
                stream.say_goodbye();
                let stream = stream.tcp();
                if stream.shutdown().await.is_ok()
                    && let Some(linger) = linger
                {
                    // Whether it takes its answers in time is its own affair.
                    let _ = tokio::time::timeout(linger, discard(stream)).await;
                }
            }
        }
        drop(stream);
        self.finish_transaction().await;
        None
    }

    /// Until it ends before it has run: its client was killed or has not proved itself in time, or the node stops.
    pub(crate) async fn called_off(&mut self) {
        let deadline = self.deadline().map(tokio::time::Instant::from_std);
        let mut late = pin!(until(deadline));
        poll_fn(|cx| {
            let client = &self.admitted.client;
            client.wake_by(cx.waker());
            match client.is_killed() || self.admitted.server.is_stopping() {
                true => Poll::Ready(()),
                false => late.as_mut().poll(cx),
            }
        })
        .await;
    }

    async fn serve(&mut self, stream: &mut impl Socket) -> End {
        let habit = self.habit();
        while !self.admitted.client.is_killed() {
            let turn = self.turn();
            self.pipeline.begin_together(self.output.len());
            let may_leave = self.pipeline.land(&mut self.output);
            if may_leave && self.flush(stream).is_err() {
                return End::Lost;
            }
            // There may be room only now.
            self.pipeline.begin_together(self.output.len());
            self.tell(turn);
            if self.habit() != habit && turn == Turn::Idle {
                return End::Moves;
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
                News::Answers | News::Room => {}
                News::Read(0) => {
                    self.is_ended = true;
                    self.pipeline.stop_waiting();
                }
                News::Read(bytes) => self.read(bytes),
                News::Stop => self.close(),
                News::Over => return End::Lost,
            }
        }
        End::Over
    }

    /// Lets go of these threads.
    fn leave(self, stream: impl Socket) -> Option<Box<Moving>> {
        let connection = self;
        match stream.park() {
            Ok(stream) => Some(Box::new(Moving { connection, stream })),
            Err(error) => threads::lost(&error),
        }
    }

    /// Waits for whatever comes first.
    async fn wait(&mut self, stream: &mut impl Socket, turn: Turn) -> News {
        let may_read = turn == Turn::Idle && !self.is_ended && self.closing.is_none();
        let may_leave = !self.pipeline.is_landing();
        let room = if may_read { self.room() } else { 0 };
        let (ends, lands) = (self.deadline(), self.pipeline.lands_until());
        let deadline = ends.into_iter().chain(lands).min();
        let deadline = deadline.map(tokio::time::Instant::from_std);
        let mut late = pin!(until(deadline));
        poll_fn(|cx| {
            let client = &self.admitted.client;
            client.wake_by(cx.waker());
            if client.is_killed() {
                return Poll::Ready(News::Over);
            }
            let stops = self.closing.is_none() && self.admitted.server.is_stopping();
            if stops && self.stopping.get_or_insert_with(Instant::now).elapsed() >= STOP_WITHIN {
                return Poll::Ready(News::Stop);
            }
            if self.pipeline.is_waiting() && self.pipeline.inbox().poll(cx).is_ready() {
                return Poll::Ready(News::Answers);
            }
            if self.hears_messages() {
                return Poll::Ready(News::Answers);
            }
            if may_read && let Poll::Ready(read) = stream.poll_receive(cx, &mut self.input, room) {
                return Poll::Ready(read.map_or(News::Over, News::Read));
            }
            // All that came before is answered.
            if stops && may_read && !self.pipeline.is_waiting() {
                return Poll::Ready(News::Stop);
            }
            if may_leave
                && !self.output.is_empty()
                && let Poll::Ready(ready) = stream.tcp().poll_write_ready(cx)
            {
                return Poll::Ready(ready.map_or(News::Over, |()| News::Room));
            }
            if deadline.is_some() {
                let is_over = lands.is_none_or(|lands| ends.is_some_and(|ends| ends <= lands));
                return late.as_mut().poll(cx).map(|()| match is_over {
                    true => News::Over,
                    false => News::Answers,
                });
            }
            Poll::Pending
        })
        .await
    }

    /// Whether there are messages for it that may leave now: not between the replies to what is under way.
    fn hears_messages(&self) -> bool {
        let has_news = || self.session.subscriber().is_some_and(|it| it.has_news());
        self.pipeline.is_empty() && !self.pipeline.is_full(self.output.len()) && has_news()
    }

    fn deliver_messages(&mut self) {
        while self.hears_messages()
            && let Some(subscriber) = self.session.subscriber()
        {
            let protocol = self.session.protocol();
            let messages = subscriber.take(protocol, MESSAGES_BYTES);
            self.output.push(&Reply::Written(messages), protocol);
        }
    }

    /// Begins what came, as far as there is room, and writes what may leave.
    fn turn(&mut self) -> Turn {
        let turn = self.take_turn();
        self.deliver_messages();
        turn
    }

    fn take_turn(&mut self) -> Turn {
        if !self.input.is_empty() || self.ahead.bytes() > 0 {
            self.pipeline.look_at_the_clock();
            self.session.look_at_keyspaces();
            self.follow_session();
        }
        self.pipeline.settle(&mut self.output);
        for _ in 0..TURN {
            if self.pipeline.is_full(self.output.len()) {
                return Turn::Full;
            }
            if !self.pipeline.begin_next_key() && !self.begin_next_request() {
                return Turn::Idle;
            }
            self.pipeline.settle(&mut self.output);
        }
        Turn::More
    }

    /// False: there is none.
    #[inline]
    fn begin_next_request(&mut self) -> bool {
        if self.transaction.is_some() {
            return self.go_on_in_transaction();
        }
        if self.closing.is_some() {
            return false;
        }
        if self.bundle_from_input() {
            return true;
        }
        match self.next_request() {
            Ok(Some(known)) => self.carry_out(known),
            Ok(None) => return false,
            Err(error) => self.refuse_bytes(error),
        }
        true
    }

    /// What a client that has yet to prove itself sends behind that is parsed by other limits.
    fn next_request(&mut self) -> Result<Option<Known>, ProtocolError> {
        let is_known = self.session.is_authenticated();
        let scope = Some(&**self.session.scope());
        // Who leads a strong keyspace looks ahead itself.
        let scope = scope.filter(|scope| is_known && scope.strong.is_none());
        self.ahead.next(&mut self.parser, &mut self.input, scope)
    }

    fn carry_out(&mut self, known: Known) {
        let Known {
            mut request,
            located,
        } = known;
        self.pipeline.counted.commands += 1;
        let manner = self.session.next_manner();
        if self.session.only_listens()
            && let Some(reply) = while_listening(&request)
        {
            return self.pipeline.answered(manner, reply);
        }
        if self.session.rules().is_some()
            && let Some(reply) = self.refusal_by_rules(&request)
        {
            return self.pipeline.answered(manner, reply);
        }
        // Who has not authenticated goes on to where this is refused, unless the command is free of it.
        if self.session.is_authenticated()
            && let Some(keyspace) = self.session.scope().strong.clone()
            && self.on_strong(manner, &keyspace, &mut request)
        {
            return;
        }
        let name = match self.named(&request) {
            Ok(name) => name,
            Err(error) => return self.pipeline.answered(manner, error.into()),
        };
        self.carry_out_named(manner, name, request, located);
    }

    /// Inline: to move a request costs as much as to find its command.
    #[inline(always)]
    fn carry_out_named(
        &mut self,
        manner: Manner,
        name: Name,
        request: Request,
        located: Option<Located>,
    ) {
        let args = &request.args;
        let output = &mut self.output;
        let pipeline = &mut self.pipeline;
        if pipeline.answer_at_once(manner, name, args, located, output) {
            return;
        }
        self.pipeline.note(name, args);
        if let Err(reply) = self.begin(manner, Arguments::new(name, request)) {
            self.pipeline.answered(manner, reply);
        }
    }

    /// Which command it is, if this client may have it carried out.
    fn named(&mut self, request: &Request) -> Result<Name, CommandError> {
        let is_known = self.session.is_authenticated();
        let found = find(request).map_err(|error| match error {
            // Where it is served is for those to know who may use it.
            CommandError::Refused { .. } if !is_known => CommandError::NoAuth,
            error => error,
        });
        let spec = found.inspect_err(|error| {
            let rejected = match error {
                CommandError::WrongArity(text) => by_text(text.as_bytes()),
                CommandError::ExecArity => {
                    self.forget_transaction();
                    Some(Name::EXEC.spec())
                }
                _ => None,
            };
            if let Some(spec) = rejected {
                self.pipeline.counted.called.rejected(spec.name);
            }
        })?;
        self.command = spec.text;
        if !is_known && !spec.is_free_of_auth() {
            self.pipeline.counted.called.rejected(spec.name);
            return Err(CommandError::NoAuth);
        }
        Ok(spec.name)
    }

    /// Begins a command; an error is the reply to one that cannot be.
    fn begin(&mut self, manner: Manner, mut args: Arguments) -> Result<(), Reply> {
        let work = match commands::function(args.name())? {
            Function::Store(plan) | Function::Anywhere(plan) => {
                plan(self.pipeline.scope(), &mut args)?
            }
            Function::Session(answer) => {
                self.answer(manner, answer, args);
                return Ok(());
            }
            Function::Transaction(step) => return self.transact(manner, step),
        };
        match work {
            Work::Key(key, ask) => self.pipeline.ask(manner, key, ask),
            Work::KeyIn(scope, key, ask) => self.pipeline.ask_in(scope, manner, key, ask),
            Work::Each(each, args) => self.pipeline.ask_each(manner, each, args),
            Work::Alone(ask) => self.pipeline.ask_alone(manner, ask),
            Work::LastWritten(ask, otherwise) => {
                self.pipeline.ask_of_last_written(manner, ask, otherwise);
            }
            Work::Reply(reply) => self.pipeline.answered(manner, reply),
        }
        Ok(())
    }

    fn answer(&mut self, mut manner: Manner, answer: Answer, mut args: Arguments) {
        if matches!(args.name(), Name::RESET | Name::QUIT) {
            self.forget_transaction();
        }
        let was_authenticated = self.session.is_authenticated();
        let reply = answer(&mut self.session, &mut args).unwrap_or_else(Reply::from);
        self.follow_session();
        if self.session.is_over() {
            self.close();
        }
        manner.protocol = self.session.protocol();
        if let Some(is_silent) = self.session.take_own_silence() {
            manner.is_silent = is_silent;
        }
        self.pipeline.answered(manner, reply);
        if self.session.is_authenticated() != was_authenticated {
            self.parser.set_limits(self.session.limits());
        }
    }

    /// The next request works where the session is.
    fn follow_session(&mut self) {
        if !Arc::ptr_eq(self.session.scope(), self.pipeline.scope()) {
            self.pipeline.go_to(self.session.scope().clone());
            self.ahead.forget_places();
        }
    }

    /// Begins nothing more.
    fn close(&mut self) {
        self.closing.get_or_insert_with(Instant::now);
        self.pipeline.stop_waiting();
    }

    /// What came is no request; or one that was too large, was dropped, and is lost alone.
    fn refuse_bytes(&mut self, error: ProtocolError) {
        if !error.is_of_dropped() {
            return self.refuse(error.reply());
        }
        self.parser.forget_dropped();
        self.pipeline.counted.commands += 1;
        self.fail_transaction();
        let reply = match error {
            ProtocolError::DroppedArgument(length) => {
                let most = self.admitted.server.engine.bounds().value_bytes;
                Reply::error(KvError::Value { length, most }.redis_text())
            }
            other => other.reply(),
        };
        let manner = self.session.next_manner();
        self.pipeline.answered(manner, reply);
    }

    fn refuse(&mut self, reply: Reply) {
        let manner = self.session.next_manner();
        self.pipeline.answered(manner, reply);
        self.is_refused = true;
        self.close();
    }

    fn is_over(&self, turn: Turn) -> bool {
        let is_last = self.closing.is_some() || (self.is_ended && turn == Turn::Idle);
        is_last && self.pipeline.is_empty() && self.output.is_empty()
    }

    // ---- bytes -------------------------------------------------------------------------------------------------------

    /// What the next read asks for: never more than twice what has come, whatever length is claimed. A connection that
    /// waits for a request keeps no buffer: most connections of most nodes wait.
    fn room(&mut self) -> usize {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let missing = self.parser.missing(&self.input);
        let most = self.input.len().max(*READ_BYTES.end());
        missing.clamp(self.read_bytes, most)
    }

    fn read(&mut self, bytes: usize) {
        self.pipeline.counted.input_bytes += bytes as u64;
        self.arriving.moved(bytes);
        self.read_bytes = if bytes >= self.read_bytes {
            self.read_bytes.saturating_mul(2).min(*READ_BYTES.end())
        } else {
            *READ_BYTES.start()
        };
        if self.input.len() > FREE_BYTES && self.admitted.server.is_crowded() {
            self.refuse(Reply::error(
                "BUSY the buffers of this node's connections are full; nothing was applied",
            ));
        }
    }

    /// Writes what the socket takes.
    fn flush(&mut self, stream: &mut impl Socket) -> io::Result<()> {
        while !self.output.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = self.output.slices(&mut slices);
            match stream.send(&slices[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.output.sent(bytes);
                    self.pipeline.counted.output_bytes += bytes as u64;
                    self.leaving.moved(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.leaving.begin(Instant::now());
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.leaving.end();
        Ok(())
    }

    /// Tells others what was done in the turn.
    fn tell(&mut self, turn: Turn) {
        self.look_at_transaction();
        let is_owed = turn == Turn::Idle && !self.input.is_empty();
        if self.pipeline.counted.commands > 0 || !is_owed {
            self.arriving.end();
        }
        if is_owed {
            self.arriving.begin(Instant::now());
        }
        let transaction = self.transaction.as_ref().map(|it| (it.len(), it.bytes()));
        let commands = self.pipeline.counted.commands;
        self.habits.came(commands);
        if commands > 0 {
            let requests = usize::try_from(commands).unwrap_or(usize::MAX);
            rkv_yielding::client_has_a_turn(&mut self.last_turn, requests);
            let mut shown = self.admitted.client.shown.lock();
            shown.last = self.pipeline.now();
            shown.command = self.command;
            shown.transaction = transaction;
        }
        self.admitted.server.stats.add(&mut self.pipeline.counted);
        let input = self.input.len() + self.ahead.bytes();
        let [output, replies] = [self.output.len(), self.pipeline.bytes()];
        let room = self.input.capacity() - self.input.len();
        self.admitted.client.holds(input, room, output, replies);
        self.admitted.client.set_blocked(self.pipeline.is_blocked());
        let queued = transaction.map_or(0, |(_, bytes)| bytes);
        self.admitted.buffers(input + output + replies + queued);
    }

    /// When the connection ends unless something happens.
    fn deadline(&self) -> Option<Instant> {
        let patience = &self.admitted.server.config.patience;
        let proves_until = (!self.session.is_authenticated())
            .then_some(self.admitted.client.since + patience.auth);
        let arrives_until = self.arriving.until(patience.slow);
        let leaves_until = self.leaving.until(patience.slow);
        let closes_until = self.closing.map(|since| since + CLOSE_WITHIN);
        let all = [proves_until, arrives_until, leaves_until, closes_until];
        all.into_iter().flatten().min()
    }
}

/// What a client of RESP2 is answered that listens to channels; none: as always.
fn while_listening(request: &Request) -> Option<Reply> {
    let name = request.args.first()?.to_ascii_lowercase();
    match name.as_slice() {
        b"subscribe" | b"unsubscribe" | b"psubscribe" | b"punsubscribe" | b"ssubscribe"
        | b"sunsubscribe" | b"quit" | b"reset" => None,
        b"ping" if request.args.len() <= 2 => {
            let text = request.args.get(1).cloned().unwrap_or_default();
            Some(Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(text)]))
        }
        _ => {
            let name = String::from_utf8_lossy(&name);
            Some(Reply::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )))
        }
    }
}

async fn until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Reads what still comes, and throws it away.
pub(crate) async fn discard(stream: &mut TcpStream) {
    // On the heap: else every connection's task would have room for it.
    let mut buffer = vec![0; 4096];
    while let Ok(1..) = stream.read(&mut buffer).await {}
}
