//! Collects the operations that a thread submits in one turn, and starts them as a batch.
//!
//! A batch has one start time, one ring, one order of the owners, one entry in the request table
//! and one message per owner. It never waits for operations that have yet to arrive.

use std::cell::LazyCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Command, Role};
use rkv_messages::packed::{CommandsWriter, MIN_SINGLE_BYTES, PackedCommand};
use rkv_quorum::batch::{Nodes, Votes};
use rkv_ring::WITH_PACKED_PAGES;
use rkv_vnode::View;
use rkv_vnode::router::Route;
use smallvec::SmallVec;

use super::operation::{Kind, Operation};
use super::table::{Batch, Member};
use super::translate::{member_number, wire_id, within};
use super::{Coordinator, INDEX_BITS, ReadKind};
use crate::replica::KV;

/// A batch starts before the end of the turn once it has this many operations or bytes.
const MAX_OPERATIONS: usize = 1 << INDEX_BITS;
const MAX_BYTES: usize = 128 << 10;

/// The operations that wait for the end of a thread's turn.
#[derive(Default)]
pub(super) struct Waiting {
    operations: Vec<Operation>,
    bytes: usize,
}

/// The first commands of a batch. Nodes are given by their index in the batch.
#[derive(Default)]
struct Requests {
    packed: SmallVec<[CommandsWriter; 4]>,
    singles: SmallVec<[(usize, Route, Command, Bytes); 1]>,
}

impl Coordinator {
    /// Starts `operation`, at the latest when this thread has handled its other ready requests.
    pub(crate) fn submit(self: &Arc<Self>, operation: Operation) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        if operation.is_local(&self.router.host().view_now()) {
            // There is no message to share.
            return self.start_batch(vec![operation]);
        }
        // A single message follows the packed ones, so it must be the last of its batch.
        let is_last = operation.bytes >= MIN_SINGLE_BYTES;
        let mine = self.waiting.mine();
        let mut waiting = mine.lock();
        waiting.bytes += operation.bytes;
        waiting.operations.push(operation);
        let (count, bytes) = (waiting.operations.len(), waiting.bytes);
        if is_last || count == MAX_OPERATIONS || bytes >= MAX_BYTES {
            let operations = waiting.take();
            drop(waiting);
            self.start_batch(operations);
        } else if count == 1 {
            drop(waiting);
            let (this, mine) = (Arc::downgrade(self), mine.clone());
            self.router.defer(Box::new(move || {
                if let Some(this) = this.upgrade() {
                    this.start_waiting(&mine);
                }
            }));
        }
    }

    pub(super) fn start_waiting(&self, waiting: &Mutex<Waiting>) {
        let operations = waiting.lock().take();
        if !operations.is_empty() {
            self.start_batch(operations);
        }
    }

    pub(super) fn start_batch(&self, operations: Vec<Operation>) {
        let (view, now, number) = (self.router.view(), self.now(), self.fresh_number());
        self.abandon_stragglers(number, now);
        let (mut nodes, mut others) = (Nodes::new(), Vec::new());
        let mut members = Vec::with_capacity(operations.len());
        let has_pages = LazyCell::new(|| self.versions.are_at_least(&view, WITH_PACKED_PAGES));
        for mut operation in operations {
            operation.deduct_wait(now);
            let preflist = operation.preflist(&view);
            let is_joint = |n| self.joint.applies(operation.keyspace(), n, || now.ms());
            let votes = match &operation.kind {
                // Its state machine fails it without sending anything.
                Kind::Put(policy, ..) if policy.timeout_ms == 0 => None,
                Kind::Put(policy, content, ..) if is_joint(policy.n) || content.is_merge() => None,
                Kind::Put(policy, ..) => Votes::of_put(policy, preflist, &mut nodes),
                Kind::Page(..) if operation.bytes >= MIN_SINGLE_BYTES || !*has_pages => None,
                Kind::Get(policy, ..) | Kind::Page(policy, _) => {
                    Votes::of_get(policy, preflist, &mut nodes)
                }
            };
            match votes {
                Some(votes) => members.push(Some(Member { operation, votes })),
                None => others.push(operation),
            }
        }
        if !members.is_empty() {
            let mut batch = Batch::new(now, nodes.clone(), members);
            self.choose_owners(number, &mut batch);
            let requests = requests_of(number, &batch, &view);
            if let Some(mut table) = self.table_with_room(number) {
                table.insert_batch(number, batch);
                drop(table);
                self.send_batch(requests, &nodes, &view);
            } else {
                others.extend(batch.members.into_iter().flatten().map(|it| it.operation));
            }
        }
        for operation in others {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
            let (preflist, times) = (operation.preflist(&view), operation.times(now));
            self.start_alone(operation, preflist, times);
        }
    }

    /// Like [`Coordinator::spare`], for all gets of a batch.
    fn choose_owners(&self, number: u64, batch: &mut Batch) {
        let (nodes, now_ms) = (&batch.nodes, batch.began.ms());
        if nodes.len() == 1 || self.in_flight() <= self.sparing_from {
            return;
        }
        let order = self.order.load();
        let mut sorted: SmallVec<[_; 16]> = nodes.iter().collect();
        order.sort(&mut sorted, number as usize, now_ms);
        let ranked = sorted.into_iter().filter_map(|node| {
            let index = nodes.iter().position(|it| std::ptr::eq(it, node))?;
            Some((index, order.hedge_ms(ReadKind::Record, node, now_ms)))
        });
        let ranked: SmallVec<[_; 16]> = ranked.collect();
        for member in batch.members.iter_mut().flatten() {
            member.votes.prefer(&ranked);
        }
    }

    /// Sends the commands, first to the peers, which then work in parallel with this node.
    fn send_batch(&self, requests: Requests, nodes: &Nodes, view: &View) {
        let mut local = None;
        for (writer, to) in requests.packed.into_iter().zip(nodes) {
            match writer.finish(KV, view.id()) {
                Some(commands) if *to == self.me => local = Some(commands),
                Some(commands) => self.router.deliver_batch(&self.me, to, commands),
                None => {}
            }
        }
        if let Some(commands) = local {
            self.router.deliver_batch(&self.me, &self.me, commands);
        }
        let mut inline_reply = None;
        for (to, route, command, body) in requests.singles {
            let id = route.id;
            if let Some(reply) = self
                .router
                .deliver(&self.me, &nodes[to], route, command, body)
            {
                inline_reply = Some((id, reply));
            }
        }
        if let Some((id, (outcome, body))) = inline_reply {
            self.answered(id, &self.me, outcome, body, self.now());
        }
    }
}

impl Waiting {
    fn take(&mut self) -> Vec<Operation> {
        self.bytes = 0;
        let next = Vec::with_capacity(self.operations.len());
        std::mem::replace(&mut self.operations, next)
    }
}

/// Encodes the commands of a batch. At most one operation, the last, gets single messages.
fn requests_of(number: u64, batch: &Batch, view: &View) -> Requests {
    let (mut requests, mut encoded) = (Requests::default(), Vec::new());
    let (count, node_count) = (batch.members.len(), batch.nodes.len());
    requests.packed.resize_with(node_count, Default::default);
    let per_node = count.min(count * usize::from(view.ring().replicas) / node_count + 1);
    for (index, Member { operation, votes }) in batch.members.iter().flatten().enumerate() {
        let (slot, key) = (operation.location.slot, &operation.location.key);
        let within_ms = within(operation.times(batch.began).until_ms, batch.began.ms());
        let (object, number) = (operation.object(), member_number(number, index));
        let owners = votes.awaited().map(|(to, id)| (to, wire_id(number, id)));
        if operation.bytes >= MIN_SINGLE_BYTES || (count == 1 && operation.is_local(view)) {
            let (key, hint_for) = (key.clone(), Vec::new());
            let (command, body) = match (object, &operation.kind) {
                (Some(object), _) => (Command::Put { key, hint_for }, object.encode().into()),
                (_, Kind::Page(_, Some(read))) => {
                    (read.page.clone().into_command(key), Bytes::new())
                }
                _ => (Command::Get { key }, Bytes::new()),
            };
            requests.singles.extend(owners.map(|(to, id)| {
                let route = Route {
                    id,
                    service: KV,
                    slot,
                    ring: view.id(),
                    role: Role::Owner,
                    within_ms,
                };
                (to, route, command.clone(), body.clone())
            }));
            continue;
        }
        encoded.clear();
        if let Some(object) = &object {
            object.encode_head(&mut encoded);
            encoded.extend_from_slice(object.body());
        } else if let Kind::Page(_, Some(read)) = &operation.kind {
            read.page.encode(&mut encoded);
        }
        for (to, id) in owners {
            let item = PackedCommand {
                id,
                within_ms,
                slot,
                key,
                object: &encoded,
            };
            requests.packed[to].push(&item, per_node);
        }
    }
    requests
}
