//! Per-client state that CLIENT LIST shows and CLIENT KILL acts on.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rkv_resp::Protocol;
use rkv_ring::DatabaseMapping;

use super::blocking_keys::BlockingKeys;
use super::held_output::HeldOutput;
use super::mailbox::Mailbox;
use super::output_limit::OutputLimit;
use super::unblock::Unblock;

/// The user that AUTH assumes when it is given only a password.
pub(crate) const DEFAULT_USER: &str = "default";

/// The user that CLIENT LIST shows for a Rust client that has not logged in as one.
pub(crate) const RUST_CLIENT_USER: &str = "(rust-client)";

/// The file descriptor of a Rust client's tunnel.
pub(crate) const NO_SOCKET: i32 = -1;

/// The state of a connection that other connections can access.
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) addr: SocketAddr,
    pub(crate) since: Instant,
    pub(crate) info: Mutex<ClientInfo>,
    /// The socket's file descriptor.
    fd: i32,
    /// Buffer sizes at the end of the last turn.
    buffers: Buffers,
    pub(crate) output: HeldOutput,
    pub(crate) output_limit: Arc<OutputLimit>,
    is_killed: AtomicBool,
    /// The ring's databases when the client connected. `None` if the node configures its own.
    pub(super) database_mapping: Option<DatabaseMapping>,
    is_blocked: AtomicBool,
    is_draining: AtomicBool,
    /// Whether the connection accepts no more requests.
    is_closed: AtomicBool,
    pub(crate) mailbox: Mailbox,
    /// A CLIENT UNBLOCK that the connection has not seen yet, and whether there is one.
    unblock: (Mutex<Option<Unblock>>, AtomicBool),
    /// The last epoch of CLIENT PAUSE whose earlier requests have completed.
    drained: AtomicU64,
    /// Whether it is executing a command that CLIENT PAUSE does not wait for, such as itself.
    is_exempt_from_drain: AtomicBool,
    /// The connection's task.
    task: AtomicWaker,
}

/// Buffer sizes of a connection, in bytes.
#[derive(Debug, Default)]
struct Buffers {
    input: AtomicUsize,
    input_room: AtomicUsize,
    output: AtomicUsize,
    replies: AtomicUsize,
}

/// The mutable fields of CLIENT LIST.
pub(crate) struct ClientInfo {
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    pub(crate) user: String,
    pub(crate) database: usize,
    pub(crate) protocol: Protocol,
    pub(crate) last: Instant,
    pub(crate) command: &'static str,
    pub(crate) blocking_keys: BlockingKeys,
    /// Whether the client connected to the Unix socket.
    pub(crate) is_on_unix_socket: bool,
    /// Inside MULTI: the number of queued commands and their size in bytes.
    pub(crate) transaction: Option<(usize, usize)>,
    /// The number of subscribed channels, patterns and sharded channels.
    pub(crate) subscriptions: [usize; 3],
    /// Whether the client receives keyspace events on channels that name their keyspace.
    pub(crate) has_named_events: bool,
    /// The number of watched keys.
    pub(crate) watched_keys: usize,
    /// With tracking enabled: its flags, and the ID of the client that it redirects to or 0.
    pub(crate) tracking: Option<(&'static str, i64)>,
    pub(crate) is_monitor: bool,
    /// CLIENT NO-EVICT
    pub(crate) is_never_evicted: bool,
    /// CLIENT NO-TOUCH
    pub(crate) is_no_touch: bool,
}

impl Default for ClientInfo {
    fn default() -> ClientInfo {
        ClientInfo {
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            user: DEFAULT_USER.to_owned(),
            database: 0,
            protocol: Protocol::Resp2,
            last: Instant::now(),
            command: "NULL",
            blocking_keys: BlockingKeys::default(),
            is_on_unix_socket: false,
            transaction: None,
            subscriptions: [0; 3],
            has_named_events: false,
            watched_keys: 0,
            tracking: None,
            is_monitor: false,
            is_never_evicted: false,
            is_no_touch: false,
        }
    }
}

impl ClientInfo {
    /// Returns the flags for CLIENT LIST, or `N` if none is set.
    fn flags(&self, is_blocked: bool) -> String {
        let flags = [
            (self.is_monitor, "O"),
            (self.subscriptions != [0; 3], "P"),
            (self.transaction.is_some(), "x"),
            (is_blocked, "b"),
            (true, self.tracking.map_or("", |(flags, _)| flags)),
            (self.is_on_unix_socket, "U"),
            (self.is_never_evicted, "e"),
            (self.is_no_touch, "T"),
        ];
        let flags: String = flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, flag)| *flag)
            .collect();
        if flags.is_empty() {
            "N".to_owned()
        } else {
            flags
        }
    }
}

impl Client {
    /// Returns a client that is never evicted.
    #[cfg(test)]
    pub(crate) fn new(id: u64, addr: SocketAddr, fd: i32) -> Client {
        let output_limit = OutputLimit::new(std::sync::Weak::new(), Arc::default(), 0);
        Client::with_output_limit(id, addr, fd, Arc::new(output_limit))
    }

    pub(super) fn with_output_limit(
        id: u64,
        addr: SocketAddr,
        fd: i32,
        output_limit: Arc<OutputLimit>,
    ) -> Client {
        Client {
            id,
            addr,
            since: Instant::now(),
            info: Mutex::new(ClientInfo::default()),
            fd,
            buffers: Buffers::default(),
            is_killed: AtomicBool::new(false),
            database_mapping: None,
            is_blocked: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            mailbox: Mailbox::new(&output_limit),
            output: HeldOutput::default(),
            output_limit,
            unblock: Default::default(),
            drained: AtomicU64::new(u64::MAX),
            is_exempt_from_drain: AtomicBool::new(false),
            task: AtomicWaker::new(),
        }
    }

    /// Returns whether the client has any subscription.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.info.lock().subscriptions != [0; 3]
    }

    /// Returns whether this is a client of a listener, rather than a Rust client's tunnel.
    pub(crate) fn has_socket(&self) -> bool {
        self.fd != NO_SOCKET
    }

    /// Closes the connection, even if requests are in flight.
    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.wake();
    }

    /// Closes the connection if the database numbers have changed their meaning since it was opened.
    /// Its selection, watched keys and cached values would belong to another database. Rust clients
    /// name their keyspace, and stay connected.
    pub(crate) fn kill_unless_mapped_by(&self, mapping: Option<DatabaseMapping>) {
        if self.has_socket() && self.database_mapping != mapping {
            self.kill();
        }
    }

    /// Closes the connection as a shutdown does, after its requests have completed.
    pub(crate) fn drain(&self) {
        self.is_draining.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Returns whether the client has been killed.
    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Records that the connection accepts no more requests.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.unblock.0.lock().take());
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst) || self.is_killed()
    }

    /// Queues encoded messages for the client, or disconnects it if it does not keep up.
    pub(crate) fn push(&self, encoded: &[u8]) {
        if self.is_killed() {
            return;
        }
        if self.mailbox.push(encoded, &self.output) {
            self.wake();
            self.output_limit.enforce();
        } else {
            tracing::info!(target: "rkv_node::redis::messages", client = self.id,
                "disconnecting a client that exceeded its output buffer limit"
            );
            self.kill();
        }
    }

    /// Removes and returns the messages that [`Client::push`] has queued.
    pub(crate) fn take_mailbox(&self) -> Vec<Bytes> {
        self.mailbox.take(&self.output)
    }

    /// Passes a CLIENT UNBLOCK to the connection.
    pub(crate) fn unblock(&self, unblock: Unblock) {
        let mut pending = self.unblock.0.lock();
        if self.is_blocked() && !self.is_closed() {
            pending.get_or_insert(unblock);
            self.unblock.1.store(true, Ordering::Release);
            self.wake();
        }
    }

    #[inline]
    pub(crate) fn has_unblock(&self) -> bool {
        self.unblock.1.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn take_unblock(&self) -> Option<Unblock> {
        let mut pending = self.has_unblock().then(|| self.unblock.0.lock())?;
        self.unblock.1.store(false, Ordering::Release);
        pending.take()
    }

    /// Returns whether the requests from before this epoch of CLIENT PAUSE have completed.
    pub(crate) fn has_drained(&self, epoch: u64) -> bool {
        self.drained.load(Ordering::SeqCst) >= epoch
            || self.is_exempt_from_drain.load(Ordering::SeqCst)
    }

    pub(crate) fn set_drained(&self, epoch: u64) {
        self.drained.store(epoch, Ordering::SeqCst);
    }

    pub(crate) fn set_exempt_from_drain(&self, is_exempt_from_drain: bool) {
        self.is_exempt_from_drain
            .store(is_exempt_from_drain, Ordering::SeqCst);
    }

    /// Records the size of the input that the next turn starts with.
    pub(crate) fn set_input_size(&self, bytes: usize) {
        self.buffers.input.store(bytes, Ordering::Relaxed);
    }

    /// Whether a blocking command of this client is in flight, or its next command is paused.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Wakes the connection's task so that it checks whether it must close.
    pub(crate) fn wake(&self) {
        self.task.wake();
    }

    /// Registers the task's waker. Call this before checking whether the connection must close.
    pub(crate) fn register_waker(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// Records the buffer sizes in bytes: unparsed input, free input capacity, unsent output, and
    /// replies that wait for earlier ones.
    pub(crate) fn set_buffer_sizes(
        &self,
        input: usize,
        room: usize,
        output: usize,
        replies: usize,
    ) {
        let buffers = &self.buffers;
        buffers.input.store(input, Ordering::Relaxed);
        buffers.input_room.store(room, Ordering::Relaxed);
        buffers.output.store(output, Ordering::Relaxed);
        buffers.replies.store(replies, Ordering::Relaxed);
    }

    /// Returns the size of the connection's buffers in bytes, as of its last turn.
    pub(crate) fn buffer_bytes(&self) -> usize {
        let it = &self.buffers;
        let buffers = [&it.input, &it.input_room, &it.output, &it.replies];
        let buffers: usize = buffers.map(|it| it.load(Ordering::Relaxed)).iter().sum();
        let queued = self.info.lock().transaction.map_or(0, |(_, bytes)| bytes);
        buffers + queued + self.output.queued_bytes()
    }

    /// Returns the client's line in CLIENT LIST, without a newline. Fields that rkv does not
    /// support have the value that Redis shows when they are unused.
    pub(crate) fn line(&self, local: SocketAddr, connection_bytes: usize) -> String {
        let memory_bytes = connection_bytes + self.buffer_bytes();
        let info = self.info.lock();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let load = |bytes: &AtomicUsize| bytes.load(Ordering::Relaxed);
        let output_bytes = self.output.total_bytes();
        let [input, room, output] = [
            &self.buffers.input,
            &self.buffers.input_room,
            &self.buffers.output,
        ]
        .map(load);
        let [channels, patterns, sharded] = info.subscriptions;
        let (watched, redirect) = (info.watched_keys, info.tracking.map_or(-1, |(_, id)| id));
        let (multi, queued) = match info.transaction {
            Some((commands, bytes)) => (i64::try_from(commands).unwrap_or(i64::MAX), bytes),
            None => (-1, 0),
        };
        format!(
            "id={} addr={} laddr={local} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={sharded} multi={multi} \
             watch={watched} qbuf={input} qbuf-free={room} argv-mem=0 multi-mem={queued} rbs=0 rbp=0 obl={output} oll=0 omem={output_bytes} \
             tot-mem={} events={} cmd={} user={} redir={redirect} resp={} lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.fd,
            text(&info.name),
            self.since.elapsed().as_secs(),
            info.last.elapsed().as_secs(),
            info.flags(self.is_blocked()),
            info.database,
            memory_bytes,
            if output > 0 { "rw" } else { "r" },
            info.command,
            info.user,
            info.protocol.number(),
            text(&info.library),
            text(&info.library_version),
        )
    }
}
