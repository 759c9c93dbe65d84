//! The driver of the membership state machine.
//!
//! [`RingDriver`] feeds events to [`Cluster`] one at a time and performs the effects strictly in
//! order. A ring or promise is synced to disk before any message that depends on it is sent. The
//! driver makes no decisions.
//!
//! **If a save fails**, the state machine is ahead of the disk, so the driver stalls it. The save
//! is retried until it succeeds. Then the remaining effects are performed and the buffered events
//! are delivered. To peers, this looks like message delay. Operator requests fail immediately
//! during the stall.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::cluster::{
    AdminReply, Cluster, ClusterMessage, Effect, Event, GossipState, Stored, Target,
};
use crate::plan::AdminError;
use crate::{NodeName, Partition, Ring};

#[doc(hidden)]
pub use crate::compat::driver_names::*;

/// Interval between retries of a failed save.
pub const RETRY_MS: u64 = 500;

/// Durable storage for the state machine. Once [`RingStore::save`] succeeds, the state must survive
/// a power failure.
pub trait RingStore: Send {
    /// Replaces the stored state. After an error, either the old or the new state may be stored,
    /// and the driver retries with the same state.
    fn save(&mut self, stored: &Stored) -> Result<(), String>;
}

/// The driver's I/O interface. Implementations must not call back into the [`RingDriver`].
pub trait RingIo {
    /// Sends a message. Delivery is not guaranteed.
    fn send(&self, to: Target, message: ClusterMessage);
    /// Makes the node route by `ring` from now on.
    fn adopt(&self, ring: Arc<Ring>);
    /// Delivers the result of an operator request.
    fn answer(&self, id: u64, result: Result<AdminReply, AdminError>);
    /// Publishes this node's state by gossip.
    fn publish(&self, state: GossipState);
    /// Reports that this node was removed from the cluster.
    fn left(&self);
    /// Reports that a process started from this node's data directory, or from a clone of it, has
    /// taken over its identity. `may_return` is whether the node may rejoin with a new incarnation.
    fn superseded(&self, may_return: bool) {
        let _ = may_return;
        self.left();
    }
    /// Logs a warning.
    fn warn(&self, text: String);
    /// Reports that saving the ring failed. Called after every failed attempt.
    fn not_saved(&self, reason: &str);
    /// Reports that saving the ring succeeded after earlier failures.
    fn saved_again(&self);
}

/// The driver of a [`Cluster`] state machine.
pub struct RingDriver {
    machine: Cluster,
    store: Box<dyn RingStore>,
    effects: Vec<Effect>,
    stall: Option<Stall>,
}

/// A failed save and the work that is waiting for it.
struct Stall {
    reason: String,
    tried_ms: u64,
    /// The effects not yet performed, starting with the save.
    effects: VecDeque<Effect>,
    buffered: Buffered,
}

/// Events that arrived during a stall and will not be repeated.
#[derive(Default)]
struct Buffered {
    suspicions: BTreeMap<NodeName, Event>,
    gossip_events: BTreeMap<NodeName, Event>,
    addresses: BTreeMap<NodeName, Event>,
    moves: BTreeMap<(Partition, u32), Event>,
    others: Vec<Event>,
}

impl Buffered {
    /// Keeps the latest event of each kind. Messages, ticks and drain reports are dropped, because
    /// they are repeated anyway.
    fn record(&mut self, event: Event) {
        match &event {
            Event::Up(node) | Event::Down(node) => {
                self.suspicions.insert(node.clone(), event);
            }
            Event::Facts { node, .. } => {
                self.gossip_events.insert(node.clone(), event);
            }
            Event::Addresses { node, .. } => {
                self.addresses.insert(node.clone(), event);
            }
            Event::MoveReady {
                partition, attempt, ..
            }
            | Event::MoveBroken { partition, attempt } => {
                self.moves.insert((*partition, *attempt), event);
            }
            Event::TurnedAway { .. } => self.others.push(event),
            Event::Tick
            | Event::Behind(_)
            | Event::Message { .. }
            | Event::Drained
            | Event::DataChecked { .. }
            | Event::DismissConflict
            | Event::Admin { .. } => {}
        }
    }

    fn into_events(self) -> impl Iterator<Item = Event> {
        let latest = self
            .suspicions
            .into_values()
            .chain(self.gossip_events.into_values())
            .chain(self.addresses.into_values());
        latest.chain(self.moves.into_values()).chain(self.others)
    }
}

impl RingDriver {
    /// Creates a driver for `machine` that persists to `store`.
    pub fn new(machine: Cluster, store: Box<dyn RingStore>) -> RingDriver {
        RingDriver {
            machine,
            store,
            effects: Vec::new(),
            stall: None,
        }
    }

    /// Delivers one event and performs its effects.
    pub fn step(&mut self, now_ms: u64, event: Event, io: &dyn RingIo) {
        if self.stall.is_some() && !self.retry_save(now_ms, io) {
            return self.buffer(event, io);
        }
        self.deliver(now_ms, event, io);
    }

    /// Returns whether the driver is stalled on a failed save.
    pub fn is_stuck(&self) -> bool {
        self.stall.is_some()
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &Cluster {
        &self.machine
    }

    fn deliver(&mut self, now_ms: u64, event: Event, io: &dyn RingIo) {
        let mut effects = std::mem::take(&mut self.effects);
        self.machine.step(now_ms, event, &mut effects);
        let mut left = effects.drain(..);
        while let Some(effect) = left.next() {
            if let Err(reason) = save(&mut *self.store, &effect) {
                io.not_saved(&reason);
                self.stall = Some(Stall {
                    reason,
                    tried_ms: now_ms,
                    effects: std::iter::once(effect).chain(left).collect(),
                    buffered: Buffered::default(),
                });
                return;
            }
            perform(effect, io);
        }
        drop(left);
        self.effects = effects;
    }

    /// Retries the failed save if that is due, and on success performs the waiting effects and
    /// delivers the buffered events. Returns whether the stall has ended.
    fn retry_save(&mut self, now_ms: u64, io: &dyn RingIo) -> bool {
        let Some(stall) = &mut self.stall else {
            return true;
        };
        if now_ms < stall.tried_ms + RETRY_MS {
            return false;
        }
        while let Some(effect) = stall.effects.pop_front() {
            if let Err(reason) = save(&mut *self.store, &effect) {
                io.not_saved(&reason);
                stall.effects.push_front(effect);
                (stall.reason, stall.tried_ms) = (reason, now_ms);
                return false;
            }
            perform(effect, io);
        }
        io.saved_again();
        let buffered = self.stall.take().map(|stall| stall.buffered);
        for event in buffered.into_iter().flat_map(Buffered::into_events) {
            match &mut self.stall {
                None => self.deliver(now_ms, event, io),
                Some(stall) => stall.buffered.record(event),
            }
        }
        self.stall.is_none()
    }

    fn buffer(&mut self, event: Event, io: &dyn RingIo) {
        let Some(stall) = &mut self.stall else {
            return;
        };
        match event {
            Event::Admin { id, .. } => {
                let reason = stall.reason.clone();
                io.answer(id, Err(AdminError::RingNotSaved { why: reason }));
            }
            event => stall.buffered.record(event),
        }
    }
}

/// Saves the state if `effect` is [`Effect::Persist`].
fn save(store: &mut dyn RingStore, effect: &Effect) -> Result<(), String> {
    match effect {
        Effect::Persist(stored) => store.save(stored),
        _ => Ok(()),
    }
}

fn perform(effect: Effect, io: &dyn RingIo) {
    match effect {
        Effect::Persist(_) => {}
        Effect::Send { to, message } => io.send(to, message),
        Effect::Adopt(ring) => io.adopt(ring),
        Effect::Answer { id, result } => io.answer(id, result),
        Effect::Publish(state) => io.publish(state),
        Effect::Left => io.left(),
        Effect::Superseded { may_return } => io.superseded(may_return),
        Effect::Warn(text) => io.warn(text),
    }
}

#[cfg(test)]
mod tests;
