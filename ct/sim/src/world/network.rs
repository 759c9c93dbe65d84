//! The simulated network and gossip.
//!
//! Messages are lost, duplicated, delayed and reordered, and wait for the bandwidth of their link.
//! Gossip is modelled without messages: each node notices a change of another after a random delay,
//! unless it falsely suspects that node.

use rand::RngExt;
use rkv_groups::Event;
use rkv_kv::SenderStatus;
use rkv_messages::groups::GroupMessage;
use rkv_messages::message::{Command, Envelope, Message};
use rkv_ring::NodeName;
use rkv_ring::cluster::GossipState;

use super::{GOSSIP_MS, SimEvent, World};
use crate::links::Port;

/// One in this many messages is duplicated.
const TWICE_ONE_IN: u32 = 60;
/// In one of this many runs, a node ignores the hashes of chunks and exchanges only single
/// messages, as older releases do.
const OLDER_PEER_ONE_IN: u64 = 11;
const LATE_MS: u64 = 1_500;
/// The size of a message without its body, which is not worth encoding to find out.
const HEADER_BYTES: usize = 100;
/// A link that delays a message for longer than this disturbs the cluster.
const CONGESTED_MS: u64 = 300;

impl World {
    pub(super) fn send(&mut self, from: usize, to: usize, clock: u64, mut message: Message) {
        if let Message::AskSums { chunks, .. } = &mut message
            && self.older_peer() == to
            && chunks.take().is_some()
        {
            self.count("chunks ignored");
        }
        if let Some(singles) = message.singles() {
            if [from, to].contains(&self.older_peer()) {
                self.count("batch sent as single messages");
                return singles
                    .into_iter()
                    .for_each(|it| self.send(from, to, clock, it));
            }
            if singles.len() > 1 {
                self.count("batch of several operations");
            }
        }
        self.count_flow(from, &message);
        if self.is_service_call(&message) {
            self.check_call_recipient(from, to);
        }
        self.observe_full_read(from, to, &mut message);
        let Some(rebuild_delay_ms) = self.rebuild_delay_ms(&message) else {
            return;
        };
        if let Message::Answer { answer, .. } = &message
            && self.options.services.is_some()
        {
            self.services.journal.lock().record_answer(answer);
        }
        if self.site.is_none() {
            self.observer.sends(&self.nodes, from, &message);
        }
        if self.links.is_cut((from, to), Port::Peer) {
            return;
        }
        let Some(queued_ms) = self.transmit(from, to, &message) else {
            return self.count("send queue overflowed");
        };
        if self.rng.random_range(0..100) < self.loss_percent {
            self.observer.hindered(from, to);
            self.disturb();
            return self.count("message lost");
        }
        let late_one_in = match &message {
            Message::Cluster(_) => self.council().late_one_in,
            _ => self.options.late_one_in,
        };
        let envelope = Envelope { clock, message };
        let may_repeat = !self.requires_single_delivery(&envelope.message);
        let is_unreliable = !self.healed && !self.options.outages;
        let twice = is_unreliable && self.rng.random_range(0..TWICE_ONE_IN) == 0 && may_repeat;
        if twice {
            self.count("message twice");
        }
        let delay_ms = self.links.delay_ms((from, to))
            + self.site.as_ref().map_or(0, |it| it.delay_ms)
            + rebuild_delay_ms
            + self.batch_delay_ms(&envelope.message);
        if delay_ms > 0 {
            self.observer.hindered(from, to);
            self.disturb();
        }
        for _ in 0..1 + usize::from(twice) {
            let late = is_unreliable && self.rng.random_range(0..late_one_in) == 0;
            if late {
                self.count("message late");
                self.observer.hindered(from, to);
                self.disturb();
            }
            let most = if late { LATE_MS } else { 5 };
            let after = self.rng.random_range(1..most).max(queued_ms) + delay_ms;
            let envelope = Box::new(envelope.clone());
            let speaks_as = self.nodes[from].facts;
            let deliver = SimEvent::Deliver {
                from,
                to,
                speaks_as,
                envelope,
            };
            self.push(after, deliver);
        }
    }

    /// Returns whether the sender takes a rejection of `message` as proof that it had no effect.
    /// Real links deliver at most once, so these messages are never duplicated.
    fn requires_single_delivery(&self, message: &Message) -> bool {
        match message {
            // A relayed message may be a forwarded request.
            Message::Raft { message, .. } => matches!(
                **message,
                GroupMessage::Ask { .. } | GroupMessage::Relayed { .. }
            ),
            Message::Command {
                command: Command::Put { .. },
                ..
            } => true,
            Message::Commands(commands) if commands.iter().any(|it| !it.is_read()) => true,
            message => self.is_service_call(message),
        }
    }

    /// Returns the index of the node that acts as an older release. Most runs have no such node.
    fn older_peer(&self) -> usize {
        self.options.draws().below("older peer", OLDER_PEER_ONE_IN) as usize
    }

    /// Returns how long a message waits for the bandwidth of its link, or `None` if it is dropped.
    fn transmit(&mut self, from: usize, to: usize, message: &Message) -> Option<u64> {
        let bytes = HEADER_BYTES + message.payload_bytes();
        let queued_ms = self.links.transmit((from, to), bytes, self.now());
        if queued_ms != Some(0) {
            self.count("message queued");
            self.observer.hindered(from, to);
        }
        if queued_ms.is_none_or(|queued_ms| queued_ms > CONGESTED_MS) {
            self.disturb();
        }
        queued_ms
    }

    pub(super) fn deliver(
        &mut self,
        (from, to): (usize, usize),
        speaks_as: Option<GossipState>,
        mut envelope: Envelope,
    ) {
        if self.nodes[to].running.is_none() && self.is_service_call(&envelope.message) {
            self.return_call((from, to), &envelope);
        }
        if let (Some(running), Some(facts)) = (&self.nodes[to].running, speaks_as) {
            let start = (facts.incarnation, facts.boot);
            let name = &self.nodes[from].name;
            match running
                .engine
                .peers()
                .classify(name, start, &envelope.message)
            {
                SenderStatus::Itself => {}
                SenderStatus::Stranger => envelope.clock = 0,
                SenderStatus::Not => {
                    self.observer.hindered(from, to);
                    return self.count("message rejected");
                }
            }
        }
        self.note(1, to);
        let singles = envelope.message.singles();
        let alone = std::slice::from_ref(&envelope.message);
        for message in singles.as_deref().unwrap_or(alone) {
            match message {
                // Raft messages are too many to format, and their bodies capture their effect.
                Message::Raft { body, .. } => self.trace.update(body),
                _ if self.site.is_some() => {}
                message => self.trace.update(format!("{message:?}").as_bytes()),
            }
            let names = (&self.nodes[from].name, &self.nodes[to].name);
            self.log(|| format!("{} -> {} {message:?}", names.0, names.1));
            if self.site.is_none() {
                self.observer
                    .message(&self.nodes, (from, to), speaks_as, message);
            }
        }
        let from = self.nodes[from].name.clone();
        match envelope.message {
            Message::Raft { message, body } => {
                self.with(to, |engine| engine.clock().observe(&from, envelope.clock));
                let message = *message;
                if self.loses_cancellation(&message) {
                    return self.count("cancellation lost");
                }
                self.observe_blocking_message(&message, &body);
                let heard = Event::Heard {
                    from,
                    message,
                    body,
                };
                self.step_groups(to, heard);
            }
            Message::Feed { body } => {
                let feed = self.site.as_ref().and_then(|it| it.feed(to));
                self.with(to, |engine| {
                    engine.clock().observe(&from, envelope.clock);
                    feed.inspect(|it| it.receive(&from, body));
                });
            }
            _ => self.with(to, |engine| engine.message(&from, envelope)),
        }
        self.check_clock_agreement(to);
    }

    /// Schedules gossip of facts and liveness between `of` and every other node, in both
    /// directions.
    pub(super) fn gossip_round(&mut self, of: usize) {
        for at in 0..self.nodes.len() {
            if at != of {
                self.observe(at, of);
                self.observe(of, at);
            }
        }
    }

    /// Schedules the moment at which `at` notices the current state of `of`.
    pub(super) fn observe(&mut self, at: usize, of: usize) {
        let detection_ms = self.options.council.detection_ms;
        let after = if self.is_heard(at, of) {
            self.rng.random_range(10..3 * GOSSIP_MS)
        } else {
            self.rng.random_range(detection_ms / 2..detection_ms * 2)
        };
        self.push(after, SimEvent::GossipArrives { at, of });
    }

    /// Returns the nodes that are not paused and are connected to `at` in both directions,
    /// including `at` itself.
    pub(super) fn linked(&self, at: usize) -> Vec<usize> {
        let is_linked = |of: &usize| self.links.connect(at, *of) && !self.paused.contains_key(of);
        (0..self.nodes.len()).filter(is_linked).collect()
    }

    fn is_heard(&self, at: usize, of: usize) -> bool {
        let suspected_until = self.false_suspicions.get(&(at, of));
        self.nodes[of].running.is_some()
            && !self.paused.contains_key(&of)
            && !self.has_said_goodbye(of)
            && !self.links.is_cut((of, at), Port::Gossip)
            && suspected_until.is_none_or(|until| *until <= self.now())
    }

    /// Returns whether `at` accepts `facts` as those of `of`, and not of another incarnation or an
    /// older boot.
    fn is_itself(&self, at: usize, of: &NodeName, facts: GossipState) -> bool {
        let running = self.nodes[at].running.as_ref();
        running.is_none_or(|it| {
            it.engine
                .peers()
                .verify_identity(of, facts.incarnation, facts.boot)
        })
    }

    pub(super) fn look(&mut self, at: usize, of: usize) {
        let heard = self.is_heard(at, of);
        if heard {
            self.record_seed_state(at, of);
        }
        let facts = self.nodes[of].facts.filter(|_| heard);
        if let Some(facts) = facts {
            self.record_boot_seen(at, of, facts.boot);
        }
        let of = self.nodes[of].name.clone();
        let alive = heard && facts.is_none_or(|facts| self.is_itself(at, &of, facts));
        let running = self.nodes[at].running.as_ref();
        if running.is_some_and(|r| r.engine.view().is_up(&of) != alive) {
            let how = if alive { "up" } else { "down" };
            self.log(|| format!("{} thinks {of} is {how}", self.nodes[at].name));
        }
        if !alive {
            self.observer.suspects(at, &of);
            self.observer.clocks_disturbed(self.now());
        }
        self.with(at, |engine| {
            if let Some(facts) = facts {
                engine.observe_gossip(&of, facts);
            }
            engine.suspect(&of, alive);
        });
    }
}
