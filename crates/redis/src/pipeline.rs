//! Tracks a connection's operations in flight and their results.
//!
//! Operations start as requests are parsed, and run concurrently up to [`MAX_IN_FLIGHT`] and the
//! memory limit for replies. Operations in the same hash slot wait for each other ([`slot_order`]).
//! PUBLISH waits for the earlier writes, and a switch between a quorum and a Raft keyspace for all
//! earlier requests. Replies are sent in request order ([`crate::replies::queue`]).
//!
//! ```text
//! request -> SlotOrder -> store -> Inbox -> ReplyQueue -> Output -> socket
//! ```
//!
//! - `quorum_requests`: starts operations on quorum keyspaces, or completes them inline.
//! - `flush`: holds the output back until inline writes are durable.
//! - `raft_requests`: queues, batches, sends and interrupts requests to Raft keyspaces.
//! - `results`: turns results into replies.
//! - `write_copies`: tracks how many nodes store the writes, for WAIT.
//! - `accounting`: feeds the statistics and the slow log.

mod accounting;
pub(crate) mod blocking_command;
mod flush;
mod quorum_requests;
mod raft_requests;
mod results;
pub(crate) mod slot_order;
mod write_copies;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use rkv_resp::Reply;

use self::accounting::RequestRecord;
use self::blocking_command::BlockingCommand;
use self::flush::FlushState;
use self::slot_order::SlotOrder;
use self::write_copies::WriteCopies;
use crate::clients::client::Client;
use crate::clients::unblock::Unblocking;
use crate::quorum::multi_key::MultiKeyRequest;
use crate::quorum::operation::{KeyOp, Operation};
use crate::raft::feed::FeedRead;
use crate::raft::queue::Queue;
use crate::replies::inbox::{Inbox, OpResult, Ticket};
use crate::replies::queue::{ReplyOptions, ReplyQueue};
use crate::server::Server;
use crate::server::buffers::BufferShare;
use crate::server::scope::Scope;
use crate::stats::TurnStats;

/// Maximum number of running or waiting operations per connection, and also of queued replies.
const MAX_IN_FLIGHT: usize = 1024;

/// The `part` of the ticket for a Raft request, which bypasses the order of its slot.
const STRONG: u32 = u32::MAX;

/// The `part` of the ticket for a batch, which has one result for all its commands.
const BATCH: u32 = u32::MAX - 1;

/// The `part` of the ticket for a flush of inline writes.
const FLUSH: u32 = u32::MAX - 2;

/// One connection's requests, from parsing to reply.
pub(crate) struct Pipeline {
    server: Arc<Server>,
    /// The scope of the next request.
    scope: Arc<Scope>,
    inbox: Arc<Inbox>,
    reply_queue: ReplyQueue,
    pub(crate) buffers: BufferShare,
    slot_order: SlotOrder<Parked>,
    in_flight: usize,
    /// The number of those operations that write a quorum keyspace.
    writes_in_flight: usize,
    /// Set while the operations in flight are for another kind of keyspace than the next request.
    is_draining: bool,
    next: u64,
    multi_key: Option<MultiKeyRequest>,
    /// Statistics record of the request being dispatched.
    next_record: Option<RequestRecord>,
    /// Statistics records of the unanswered requests, in request order.
    records: VecDeque<RequestRecord>,
    /// When the last reply became ready or the turn began.
    now: Instant,
    write_copies: WriteCopies,
    client: Arc<Client>,
    exclusive: Exclusive,
    /// A decaying maximum of recent value sizes, used to estimate the reply size of each operation
    /// in flight.
    value_bytes: usize,
    pub(crate) counted: TurnStats,
    /// Requests for Raft keyspaces.
    strong_queue: Queue,
    /// The reply queue entry of a batch that was split, and the replies that it has received so
    /// far.
    replies: (u64, BytesMut),
    /// Whether the keyspace of the queued Raft requests may have several shards. It changes only
    /// while the queue is empty, so a batch is sent in the way for which it was built.
    has_shards: bool,
    pub(crate) blocking: BlockingCommand,
    pub(crate) unblocking: Unblocking,
    feed_read: FeedRead,
    flush_state: FlushState,
    // Empty between calls.
    results: Vec<(Ticket, OpResult)>,
    begin: VecDeque<(Ticket, Parked)>,
}

/// An operation that waits for earlier ones in its slot.
type Parked = (Arc<Scope>, Operation);

/// The state of a request that holds back all later ones, such as a keyspace-wide request, which
/// runs while the connection has nothing else in flight.
enum Exclusive {
    None,
    /// It waits for the operations in flight.
    Waiting {
        slot: u64,
        op: KeyOp,
    },
    /// It waits only for the writes in flight, and releases the later requests when it starts.
    AfterWrites {
        slot: u64,
        op: KeyOp,
    },
    /// WAIT on a quorum keyspace, which is answered once the writes in flight have completed.
    CountingCopies {
        slot: u64,
    },
    /// It is running as the operation with this number.
    InFlight(u64),
}

impl Pipeline {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Pipeline {
        let scope = Scope::new(&server, server.cluster.first_database());
        Pipeline {
            buffers: server.buffer_share(),
            server,
            write_copies: WriteCopies::default(),
            scope,
            inbox: Arc::new(Inbox::of_client(client.addr)),
            client,
            next_record: None,
            records: VecDeque::new(),
            now: Instant::now(),
            reply_queue: ReplyQueue::default(),
            slot_order: SlotOrder::new(),
            in_flight: 0,
            writes_in_flight: 0,
            is_draining: false,
            next: 0,
            multi_key: None,
            exclusive: Exclusive::None,
            value_bytes: 0,
            counted: TurnStats::default(),
            strong_queue: Queue::default(),
            replies: (0, BytesMut::new()),
            has_shards: false,
            blocking: BlockingCommand::default(),
            unblocking: Unblocking::None,
            feed_read: FeedRead::default(),
            flush_state: FlushState::None,
            results: Vec::new(),
            begin: VecDeque::new(),
        }
    }

    /// Returns the inbox, so that the caller can wait for results.
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Returns whether results are outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns whether the reply to every request has been moved to the output.
    pub(crate) fn is_empty(&self) -> bool {
        self.reply_queue.len() == 0
    }

    /// Returns the number of reply queue entries that have been moved to the output.
    pub(crate) fn written(&self) -> u64 {
        self.reply_queue.removed()
    }

    /// Returns the number of reply queue entries so far.
    pub(crate) fn started(&mut self) -> u64 {
        // Unpacking it later would move earlier commands beyond the returned position.
        self.unpack_last_batch();
        self.written() + self.reply_queue.len() as u64
    }

    /// Returns the size in bytes of the replies that cannot be sent yet.
    pub(crate) fn bytes(&self) -> usize {
        self.reply_queue.bytes()
    }

    /// Returns whether no further operation may start, given `written` bytes of unsent output.
    pub(crate) fn is_full(&self, written: usize) -> bool {
        // The values collected for an MGET cannot be sent until its last key has started, so it
        // must be allowed to proceed.
        if self.multi_key.is_some()
            && self.in_flight == 0
            && self.reply_queue.len() == 1
            && written == 0
        {
            return false;
        }
        let expected_bytes = self.in_flight.saturating_mul(self.value_bytes);
        !matches!(self.exclusive, Exclusive::None)
            || self.is_draining && self.in_flight > 0
            || self.is_flushing()
            || self.in_flight >= MAX_IN_FLIGHT
            || self.reply_queue.len() >= MAX_IN_FLIGHT
            || written + self.reply_queue.bytes() + expected_bytes >= self.server.read_ahead_bytes()
    }

    /// Reads the clock at the start of a turn with requests.
    pub(crate) fn update_clock(&mut self) {
        self.now = Instant::now();
    }

    /// Returns when the last reply became ready or the turn began.
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Returns the scope of the next request.
    pub(crate) fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// Sets the scope of the next request.
    pub(crate) fn switch_keyspace(&mut self, scope: Arc<Scope>) {
        // The two kinds have separate queues, so a message could overtake the write that it reports.
        self.is_draining |= self.scope.strong.is_some() != scope.strong.is_some();
        self.scope = scope;
    }

    /// Adds a request with a ready reply.
    pub(crate) fn answered(&mut self, reply_options: ReplyOptions, reply: Reply) {
        self.open();
        self.reply_queue.ready(reply_options, reply);
    }

    /// See [`Inbox::take_read_steps`].
    pub(crate) fn take_read_steps(&self) -> u64 {
        self.inbox.take_read_steps()
    }
}
