//! The list of connected clients: CLIENT LIST shows it, CLIENT KILL ends one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rkv_resp::Protocol;

use super::credentials::DEFAULT_USER;

/// One connection as the others see it.
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) addr: SocketAddr,
    pub(crate) since: Instant,
    pub(crate) shown: Mutex<Shown>,
    /// The system's number of its socket.
    fd: i32,
    /// What its buffers held after its last turn.
    buffers: Buffers,
    is_killed: AtomicBool,
    is_blocked: AtomicBool,
    /// The connection's task.
    task: AtomicWaker,
}

/// Bytes that a connection holds.
#[derive(Debug, Default)]
struct Buffers {
    input: AtomicUsize,
    input_room: AtomicUsize,
    output: AtomicUsize,
    replies: AtomicUsize,
}

/// What changes of a client.
pub(crate) struct Shown {
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    pub(crate) user: String,
    pub(crate) database: usize,
    pub(crate) protocol: Protocol,
    pub(crate) last: Instant,
    pub(crate) command: &'static str,
    /// After MULTI: how many commands wait for EXEC, and what they take.
    pub(crate) transaction: Option<(usize, usize)>,
    /// How many channels and patterns it listens to, and channels of SPUBLISH.
    pub(crate) listens: [usize; 3],
    /// CLIENT NO-EVICT
    pub(crate) is_never_evicted: bool,
    /// CLIENT NO-TOUCH
    pub(crate) touches_nothing: bool,
}

impl Default for Shown {
    fn default() -> Shown {
        Shown {
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            user: DEFAULT_USER.to_owned(),
            database: 0,
            protocol: Protocol::Resp2,
            last: Instant::now(),
            command: "NULL",
            transaction: None,
            listens: [0; 3],
            is_never_evicted: false,
            touches_nothing: false,
        }
    }
}

impl Shown {
    /// The flags of CLIENT LIST: `N` where there is none.
    fn flags(&self) -> String {
        let flags = [
            (self.listens != [0; 3], 'P'),
            (self.transaction.is_some(), 'x'),
            (self.is_never_evicted, 'e'),
            (self.touches_nothing, 'T'),
        ];
        let flags: String = flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, flag)| flag)
            .collect();
        if flags.is_empty() {
            "N".to_owned()
        } else {
            flags
        }
    }
}

impl Client {
    pub(crate) fn new(id: u64, addr: SocketAddr, fd: i32) -> Client {
        Client {
            id,
            addr,
            since: Instant::now(),
            shown: Mutex::new(Shown::default()),
            fd,
            buffers: Buffers::default(),
            is_killed: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
            task: AtomicWaker::new(),
        }
    }

    /// Its connection ends, whatever it is at.
    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether somebody ended it.
    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Whether a blocking command of this client is in flight.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Has its connection look whether it is to end.
    pub(crate) fn wake(&self) {
        self.task.wake();
    }

    /// Its connection is woken by this; to be said before it looks whether it is to end.
    pub(crate) fn wake_by(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// What its buffers hold now: bytes received and not parsed, room for more of them, bytes written and not taken,
    /// and replies held back behind others.
    pub(crate) fn holds(&self, input: usize, room: usize, output: usize, replies: usize) {
        let buffers = &self.buffers;
        buffers.input.store(input, Ordering::Relaxed);
        buffers.input_room.store(room, Ordering::Relaxed);
        buffers.output.store(output, Ordering::Relaxed);
        buffers.replies.store(replies, Ordering::Relaxed);
    }

    /// Its line of CLIENT LIST, without a line end. What does not exist here is shown as Redis shows it when unused.
    pub(crate) fn line(&self, local: SocketAddr) -> String {
        let shown = self.shown.lock();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let held = |bytes: &AtomicUsize| bytes.load(Ordering::Relaxed);
        let [input, room, output, replies] = [
            &self.buffers.input,
            &self.buffers.input_room,
            &self.buffers.output,
            &self.buffers.replies,
        ]
        .map(held);
        let own = size_of::<super::connection::Connection>();
        let [channels, patterns, sharded] = shown.listens;
        let (multi, queued) = match shown.transaction {
            Some((commands, bytes)) => (i64::try_from(commands).unwrap_or(i64::MAX), bytes),
            None => (-1, 0),
        };
        format!(
            "id={} addr={} laddr={local} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={sharded} multi={multi} \
             watch=0 qbuf={input} qbuf-free={room} argv-mem=0 multi-mem={queued} rbs=0 rbp=0 obl={output} oll=0 omem={replies} \
             tot-mem={} events={} cmd={} user={} redir=-1 resp={} lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.fd,
            text(&shown.name),
            self.since.elapsed().as_secs(),
            shown.last.elapsed().as_secs(),
            shown.flags(),
            shown.database,
            own + input + room + output + replies + queued,
            if output > 0 { "rw" } else { "r" },
            shown.command,
            shown.user,
            shown.protocol.number(),
            text(&shown.library),
            text(&shown.library_version),
        )
    }
}
