//! Lets a test send single commands to chosen nodes and stall single links.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::{
    EncodedRequest, Event, Failure, Groups, Replies, Request, RequestId, TransferBudget,
};
use rkv_messages::Lane;
use rkv_messages::groups::{GroupMessage, GroupReply, GroupReport, LARGE_BODY_BYTES};
use rkv_storage::Faults;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_types::Format;

use super::{MS, World};
use crate::clients::request;

const NODES: [&str; 3] = ["a", "b", "c"];
/// The timeout that the Redis front end gives a request.
const TIMEOUT_MS: u64 = 10_000;
/// The flag with which the coordinator of a blocking request announces that it answers wake-ups.
const CLAIMS_FLAG: u8 = 8;

#[derive(Default)]
pub(super) struct Probe {
    pub(super) replies: BTreeMap<RequestId, Option<Result<Bytes, Failure>>>,
    /// The messages that wait in each stalled link, as in a TCP connection whose packets are lost.
    stalled: BTreeMap<(String, String), Vec<(GroupMessage, Bytes)>>,
    /// The stalled links that hold back only their bulk connection.
    only_bulk: BTreeSet<(String, String)>,
    /// The number of large requests, replies and shard states that were delivered.
    large_messages: usize,
    /// The log indexes of the snapshots that were sent.
    snapshots: BTreeSet<u64>,
    /// A node that announces no support for large messages.
    older_release: Option<String>,
    /// Whether the test makes the replicas of its state machine differ.
    pub(super) may_diverge: bool,
    /// Whether the tasks of all nodes wait.
    pub(super) are_tasks_paused: bool,
}

impl Probe {
    /// Returns the message unless its link is stalled.
    pub(super) fn pass(
        &mut self,
        (from, to): (&str, &str),
        mut message: GroupMessage,
        mut body: Bytes,
    ) -> Option<(GroupMessage, Bytes)> {
        let is_older = |node| self.older_release.as_deref() == Some(node);
        match &mut message {
            GroupMessage::Hello(hello) => {
                hello.large_messages &= !is_older(from);
                hello.scrubs &= !is_older(from);
            }
            GroupMessage::Page { base, .. } => drop(self.snapshots.insert(base.at.index)),
            GroupMessage::Ask { .. } if is_older(from) => {
                body = [&[body[0] & !CLAIMS_FLAG], &body[1..]].concat().into();
            }
            GroupMessage::LossProbe { .. }
            | GroupMessage::Wake { .. }
            | GroupMessage::Answer {
                answer: GroupReply::Sending { .. },
                ..
            } => {
                assert!(!is_older(to), "{to} cannot decode {message:?}");
            }
            _ => {}
        }
        let link = (from.to_owned(), to.to_owned());
        let bypasses = self.only_bulk.contains(&link) && message.lane_for(body.len()) != Lane::Bulk;
        if let Some(queue) = self.stalled.get_mut(&link).filter(|_| !bypasses) {
            queue.push((message, body));
            return None;
        }
        let is_counted = matches!(
            message,
            GroupMessage::Shard(_)
                | GroupMessage::Ask { .. }
                | GroupMessage::Answer { .. }
                | GroupMessage::Relayed { .. }
        );
        self.large_messages += usize::from(is_counted && body.len() > LARGE_BODY_BYTES);
        Some((message, body))
    }
}

impl World {
    /// Returns three nodes with a running group and no background clients, and the nodes' names
    /// with the leader first. `memory_bytes` limits each node's store.
    pub(crate) fn idle(seed: u64, memory_bytes: [u64; 3]) -> (World, [&'static str; 3]) {
        World::idle_in(Format::V2, seed, memory_bytes)
    }

    /// Like [`World::idle`], in the given data format.
    pub(crate) fn idle_in(
        format: Format,
        seed: u64,
        memory_bytes: [u64; 3],
    ) -> (World, [&'static str; 3]) {
        let mut world = World::new(seed, &NODES, 3);
        world.format = format;
        world.asks = false;
        world.chunk_bytes = rkv_types::Limits::default().chunk_bytes;
        for (name, bytes) in NODES.into_iter().zip(memory_bytes) {
            world.crash(name);
            let memory = Arc::new(Memory::with_room_for(bytes));
            world.nodes.get_mut(name).unwrap().store =
                Arc::new(Direct::new(memory, Faults::default()));
            world.start(name);
        }
        assert_eq!(world.call("a", "set ready 1"), "+OK");
        world.run(3_000 * MS);
        let mut nodes = NODES;
        nodes.sort_by_key(|name| world.groups(name).led().count() == 0);
        (world, nodes)
    }

    pub(crate) fn groups(&self, name: &str) -> &Groups {
        self.nodes[name].groups.as_ref().unwrap()
    }

    /// Limits the memory for Raft logs on a running node.
    pub(crate) fn limit_logs(&mut self, name: &str, bytes: usize) {
        let groups = self.nodes.get_mut(name).unwrap().groups.as_mut();
        groups.unwrap().limit_logs(bytes);
    }

    /// Limits the rate of a running node's snapshots.
    pub(crate) fn limit_transfers(&mut self, name: &str, budget: Arc<dyn TransferBudget>) {
        let groups = self.nodes.get_mut(name).unwrap().groups.as_mut();
        groups.unwrap().limit_transfers(budget);
    }

    /// Sets the minimum limit on log archives of all running nodes.
    pub(crate) fn archive_logs(&mut self, bytes: usize) {
        self.archive_bytes = bytes;
        let running = self.nodes.values_mut().filter_map(|it| it.groups.as_mut());
        running.for_each(|groups| groups.archive_logs(bytes));
    }

    /// Returns the number of snapshots that were sent.
    pub(crate) fn snapshots(&self) -> usize {
        self.probe.snapshots.len()
    }

    /// Returns the reports of all running leaders.
    pub(crate) fn leader_reports(&self) -> Vec<GroupReport> {
        let running = self.nodes.values().filter_map(|node| node.groups.as_ref());
        let reports = running.flat_map(Groups::reports);
        reports.filter(|report| report.led.is_some()).collect()
    }

    /// Passes an event to all nodes.
    pub(crate) fn broadcast(&mut self, event: impl Fn() -> Event) {
        NODES.into_iter().for_each(|name| self.step(name, event()));
    }

    /// Reports the wall clock to all nodes, as the server does once a second.
    pub(crate) fn report_clocks(&mut self) {
        self.report_wrong_clocks(0);
    }

    /// Like [`World::report_clocks`], with clocks that are ahead by `error_ms`.
    pub(crate) fn report_wrong_clocks(&mut self, error_ms: i64) {
        for name in NODES {
            let unix_ms = self.unix_ms().saturating_add_signed(error_ms);
            self.step(name, Event::Clock(Some(unix_ms)));
        }
    }

    /// Returns the bytes in a node's store.
    pub(crate) fn stored_bytes(&self, name: &str) -> u64 {
        self.nodes[name].store.stats().bytes
    }

    /// Runs until a node's store has more than `bytes`, checking after every write.
    pub(crate) fn run_until_stored(&mut self, name: &str, bytes: usize) {
        let deadline = self.now + TIMEOUT_MS * MS;
        while self.stored_bytes(name) <= bytes as u64 {
            assert!(self.now < deadline, "{name} has stored too little");
            self.run(10);
        }
    }

    /// Holds back all messages in one direction. The failure detector does not notice.
    pub(crate) fn stall(&mut self, from: &str, to: &str) {
        let link = (from.to_owned(), to.to_owned());
        self.probe.stalled.entry(link).or_default();
    }

    /// Holds back the bulk connection in one direction, as a slow link does.
    pub(crate) fn stall_bulk(&mut self, from: &str, to: &str) {
        self.stall(from, to);
        self.probe
            .only_bulk
            .insert((from.to_owned(), to.to_owned()));
    }

    /// Drops the held-back messages and restores all links.
    pub(crate) fn reset_links(&mut self) {
        self.probe.stalled.clear();
        self.probe.only_bulk.clear();
    }

    /// Returns the number of large requests, replies and shard states that were delivered.
    pub(crate) fn large_messages(&self) -> usize {
        self.probe.large_messages
    }

    /// Returns whether a stalled link holds a large message.
    pub(crate) fn is_holding_large_message(&self) -> bool {
        let mut held = self.probe.stalled.values().flatten();
        held.any(|(_, body)| body.len() > LARGE_BODY_BYTES)
    }

    /// Makes the disks of all nodes complete no write for this long.
    pub(crate) fn delay_disks(&mut self, time: u64) {
        for node in self.nodes.values_mut() {
            node.lands_at = self.now + time;
        }
    }

    /// Like [`World::delay_disks`], for one node.
    pub(crate) fn delay_disk(&mut self, name: &str, time: u64) {
        self.nodes.get_mut(name).unwrap().lands_at = self.now + time;
    }

    /// Restarts a node with the boot ID of its first start.
    pub(crate) fn repeat_first_boot(&mut self, name: &str) {
        self.crash(name);
        self.nodes.get_mut(name).unwrap().boot = 0;
        self.start(name);
    }

    /// Makes a node announce that it supports none of large messages, scrubs and wake-ups.
    pub(crate) fn run_as_older_release(&mut self, name: &str) {
        self.probe.older_release = Some(name.to_owned());
        // This event makes it send hellos.
        self.step(name, Event::AcceptLoss(BTreeSet::new()));
        self.run(100 * MS);
    }

    /// Stalls all links of a node in both directions.
    pub(crate) fn isolate(&mut self, name: &str) {
        for other in NODES.into_iter().filter(|other| *other != name) {
            self.stall(name, other);
            self.stall(other, name);
        }
    }

    /// Delivers the held-back messages and restores all links.
    pub(crate) fn resume_links(&mut self) {
        for (from, to) in Vec::from_iter(self.probe.stalled.keys().cloned()) {
            self.resume_link(&from, &to);
        }
    }

    /// Like [`World::resume_links`], for one direction of one link.
    pub(crate) fn resume_link(&mut self, from: &str, to: &str) {
        let link = (from.to_owned(), to.to_owned());
        let is_bulk = self.probe.only_bulk.remove(&link);
        for (message, body) in self.probe.stalled.remove(&link).unwrap_or_default() {
            self.send(from, to, message, body);
            // Wait out the network's delay, because a connection preserves the order.
            self.run(3 * MS * u64::from(is_bulk));
        }
    }

    /// Sends a command to a node without waiting for the reply.
    pub(crate) fn submit(&mut self, name: &str, line: &str) -> RequestId {
        let ask = self.submit_unsettled(name, line);
        self.flush(name);
        ask
    }

    /// Like [`World::submit`], but the node starts the command only at its next turn.
    pub(crate) fn submit_unsettled(&mut self, name: &str, line: &str) -> RequestId {
        let request = request(&Vec::from_iter(line.split(' ')));
        let waits_ms = rkv_types::command::waits_ms(&request.commands[0]);
        let ask = RequestId((1 << 50) + self.probe.replies.len() as u64);
        self.probe.replies.insert(ask, None);
        let event = Event::Ask {
            ask,
            keyspace: "strong".to_owned(),
            request: Request {
                waits_ms,
                ..request
            }
            .into(),
            until_ms: (self.now / MS + TIMEOUT_MS).saturating_add(waits_ms.unwrap_or(0)),
        };
        self.take(name, event);
        ask
    }

    /// Reports that the client of a blocking command has disconnected.
    pub(crate) fn disconnect(&mut self, name: &str, ask: RequestId) {
        self.step(name, Event::Forget(ask));
    }

    /// Makes a blocked request time out.
    pub(crate) fn unblock(&mut self, name: &str, ask: RequestId) {
        self.step(name, Event::Unblock(ask));
    }

    /// Loses this share of all messages, until [`World::recover`].
    pub(crate) fn lose_messages(&mut self, percent: u32) {
        self.loss_percent = percent;
    }

    /// Hands a request to a node, which starts it at the next [`World::flush`].
    pub(crate) fn enqueue(&mut self, name: &str, request: EncodedRequest) -> RequestId {
        let ask = RequestId((1 << 50) + self.probe.replies.len() as u64);
        self.probe.replies.insert(ask, None);
        let event = Event::Ask {
            ask,
            keyspace: "strong".to_owned(),
            request,
            until_ms: self.now / MS + 3_000,
        };
        self.take(name, event);
        ask
    }

    pub(crate) fn flush(&mut self, name: &str) {
        self.settle(name);
        self.plan(name);
    }

    /// Returns the result of a request; `None` while it is pending, or if its node crashed.
    pub(crate) fn result(&self, ask: RequestId) -> Option<&Result<Bytes, Failure>> {
        self.probe.replies[&ask].as_ref()
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        1_700_000_000_000 + self.now / MS
    }

    pub(crate) fn expect_divergence(&mut self) {
        self.probe.may_diverge = true;
    }

    /// Heals all faults.
    pub(crate) fn recover(&mut self) {
        self.loss_percent = 0;
        self.heal();
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        names.iter().for_each(|name| self.start(name));
    }

    /// Runs until the request completes, for at most `timeout_ms`. Returns the reply on one line,
    /// the name of the failure, or `pending`.
    pub(crate) fn reply(&mut self, ask: RequestId, timeout_ms: u64) -> String {
        let deadline = self.now + timeout_ms * MS;
        while self.probe.replies[&ask].is_none() && self.now < deadline {
            self.run(MS);
        }
        match self.probe.replies[&ask].clone() {
            None => "pending".to_owned(),
            Some(Err(Failure::Refused(text))) => format!("-{text}"),
            Some(Err(failure)) => format!("{failure:?}"),
            Some(Ok(replies)) => {
                let reply = Replies::decode(replies).unwrap().0.concat();
                let reply = String::from_utf8(reply).unwrap();
                reply.trim_end().replace("\r\n", " ")
            }
        }
    }

    /// Sends a command and returns its reply.
    pub(crate) fn call(&mut self, name: &str, line: &str) -> String {
        let ask = self.submit(name, line);
        self.reply(ask, 2 * TIMEOUT_MS)
    }
}
