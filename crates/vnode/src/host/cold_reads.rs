//! Holds commands and messages until their entries are cached, while the disk's reads are slow.
//!
//! **Invariant:** the wait precedes every check of the ring and every step of an actor. To the
//! protocols it is a delay in the network, and like one it is bounded.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command, Message, Role};
use rkv_messages::service::{VnodeRequest, unpack};
use rkv_ring::NodeName;
use rkv_storage::fetch::{Fetch, Fetcher, Priority, Read};
use rkv_storage::{Space, StoreKey};

use super::{Host, Route};
use crate::actor::listing;
use crate::repair::range_diff::{FILL_BYTES, MAX_PAGES, MAX_RANGE_ENTRIES};
use crate::replica_store::StoredRange;
use crate::service::partition_reader::{first_read, sorted_key};

/// The uncached reads of one command or message.
pub(super) struct ColdReads<'a> {
    fetcher: &'a dyn Fetcher,
    reads: Vec<Read>,
}

impl<'a> ColdReads<'a> {
    fn new(fetcher: &'a dyn Fetcher) -> ColdReads<'a> {
        let reads = Vec::new();
        ColdReads { fetcher, reads }
    }

    /// Adds the lookup of a data key in `space`, and of its collection if it is an element.
    fn add_key(&mut self, key: &Bytes, space: Space) {
        let collection = StoreKey::split_part(key).map(|(collection, ..)| collection);
        for key in collection.iter().chain([key]) {
            let key = match space {
                Space::Data => key.clone(),
                _ => StoreKey::respace(key, space),
            };
            if !self.fetcher.is_cached(&key) {
                self.reads.push(Read::Key(key));
            }
        }
    }

    /// Adds the reads of a command of the key-value service, whose entries are in `space`.
    fn add_command(&mut self, command: &Command, space: Space) {
        match command {
            Command::Put {
                key,
                hint_for: nodes,
            }
            | Command::Hint {
                key,
                missing: nodes,
            } => {
                self.add_key(key, space);
                if !nodes.is_empty() && space != Space::Hint {
                    self.add_key(key, Space::Hint);
                }
            }
            Command::Parts { from, to, .. } if listing::is_single_key(from, to) => {
                self.add_key(from, space);
            }
            Command::Get { key }
            | Command::Repair { key }
            | Command::Inspect { key }
            | Command::Parts { whole: key, .. } => self.add_key(key, space),
            Command::Keys { .. } | Command::Custom(_) => {}
        }
        self.reads.extend(listing::page_read(command, space));
    }

    /// Adds the reads of a message between replicas. Returns the size of its entries.
    fn add_message(&mut self, message: &Message) -> usize {
        match message {
            Message::Compare { from, to, body, .. } => {
                self.reads.push(Read::page(
                    from,
                    to,
                    MAX_PAGES * MAX_RANGE_ENTRIES,
                    MAX_PAGES * FILL_BYTES,
                ));
                body.len()
            }
            Message::AskSums {
                chunks: Some(request),
                ..
            } => {
                let mut from = &request.from;
                for (to, _) in &request.chunks {
                    self.reads
                        .push(Read::page(from, to, 2 * MAX_RANGE_ENTRIES, FILL_BYTES));
                    from = to;
                }
                0
            }
            Message::HandoffItems { body, .. }
            | Message::HandoffForward { body, .. }
            | Message::Compared { body, .. }
            | Message::Fill { body, .. } => {
                // The actor rejects a malformed body.
                let items = read_items(body.clone()).unwrap_or_default();
                self.reads.extend(StoredRange::read_for(&items));
                // The target of a handoff has few entries, which the range covers.
                if self.reads.is_empty() || !matches!(message, Message::HandoffItems { .. }) {
                    items
                        .iter()
                        .for_each(|(key, _)| self.add_key(key, Space::Data));
                }
                body.len()
            }
            _ => 0,
        }
    }
}

/// Returns whether an owner's put or get would wait for the disk.
pub(super) fn is_cold(fetcher: &dyn Fetcher, command: &Command) -> bool {
    let mut cold = ColdReads::new(fetcher);
    cold.add_command(command, Space::Data);
    !cold.reads.is_empty()
}

impl Host {
    /// Returns the reads that must precede a command, or `None` if it may execute now.
    #[inline]
    pub(super) fn cold_reads(
        &self,
        route: &Route,
        command: &Command,
        body: &Bytes,
    ) -> Option<ColdReads<'_>> {
        let mut cold = ColdReads::new(self.store.fetcher()?);
        let space = match route.role {
            Role::Fallback => Space::Hint,
            Role::Owner | Role::Relayed(_) => Space::Data,
        };
        match command {
            Command::Custom(_) => cold.add_key(&self.key_of_call(route, body)?, space),
            command if VnodeRequest::is_carried_by(command) => match unpack(body)? {
                VnodeRequest::Call { key, .. } | VnodeRequest::CallWith { key, .. } => {
                    cold.add_key(&self.key_of_call(route, &key)?, space);
                }
                VnodeRequest::Merge(entries) | VnodeRequest::Hint(entries) => {
                    entries.keys().for_each(|key| cold.add_key(key, space));
                }
                VnodeRequest::Read(range) | VnodeRequest::Cover { range, .. } => {
                    let ring = self.view.load().ring().clone();
                    let slots = ring.partitions.slots(ring.partition_of(route.slot));
                    let is_sorted = self.running(route.service)?.has_sorted_keys;
                    cold.reads
                        .push(first_read(route.service, slots, is_sorted, &range));
                }
                _ => {}
            },
            command => cold.add_command(command, space),
        }
        (!cold.reads.is_empty()).then_some(cold)
    }

    /// Returns the store key under which a user-defined service usually keeps `key`.
    fn key_of_call(&self, route: &Route, key: &[u8]) -> Option<Bytes> {
        let running = self.running(route.service)?;
        running
            .service
            .has_entries()
            .then(|| match running.has_sorted_keys {
                true => sorted_key(route.service, route.slot.0, key),
                false => StoreKey::entry(Space::Data, route.service.0, route.slot.0, 0, key),
            })
    }

    /// Executes a command of the node `from`, or of this node, after its reads. Returns the
    /// rejection if too many wait already.
    pub(super) fn execute_after(
        &self,
        cold: ColdReads<'_>,
        from: Option<NodeName>,
        mut route: Route,
        (command, body): (Command, Bytes),
    ) -> Option<(Answer, Bytes)> {
        if cold.fetcher.is_full(Priority::Request) {
            self.counters.count_rejection();
            return Some((Answer::Busy, Bytes::new()));
        }
        self.fetch(
            cold,
            Priority::Request,
            body.len(),
            move |host, waited_ms| {
                let id = route.id;
                let left_ms = u64::from(route.within_ms).checked_sub(waited_ms);
                let Some(left_ms) = left_ms.and_then(|ms| u32::try_from(ms).ok()) else {
                    return host.reply(from.as_ref(), id, Answer::Busy, Bytes::new());
                };
                route.within_ms = left_ms;
                if let Some(from) = from {
                    host.execute_remote(&from, route, command, body);
                } else if let Some((reply, body)) = host.execute_local(route, command, body) {
                    host.reply(None, id, reply, body);
                }
            },
        );
        None
    }

    /// Handles a message after its reads. Its sender's window and timeout limit how many arrive.
    pub(super) fn handle_after_reads(
        &self,
        fetcher: &dyn Fetcher,
        from: &NodeName,
        message: Message,
    ) {
        let mut cold = ColdReads::new(fetcher);
        let held_bytes = cold.add_message(&message);
        if cold.reads.is_empty() {
            return self.accept_message(from, message, 0);
        }
        let priority = match message {
            Message::HandoffForward { .. } => Priority::Request,
            _ => Priority::Background,
        };
        let from = from.clone();
        self.fetch(cold, priority, held_bytes, move |host, waited_ms| {
            host.accept_message(&from, message, waited_ms);
        });
    }

    /// Calls `then` after the reads, with their duration in milliseconds.
    fn fetch(
        &self,
        cold: ColdReads<'_>,
        priority: Priority,
        held_bytes: usize,
        then: impl FnOnce(&Host, u64) + Send + 'static,
    ) {
        let (host, started_ms) = (self.this.clone(), self.env.now_ms());
        let resume = Box::new(move || {
            if let Some(host) = host.upgrade() {
                then(&host, host.env.now_ms().saturating_sub(started_ms));
            }
        });
        let env = Arc::downgrade(&self.env);
        cold.fetcher.submit(Fetch {
            reads: cold.reads,
            priority,
            held_bytes,
            done: Box::new(move || {
                if let Some(env) = env.upgrade() {
                    env.resume(resume);
                }
            }),
        });
    }
}
