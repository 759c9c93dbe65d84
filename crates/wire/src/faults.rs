//! Fault injection that cuts or delays links.
//!
//! Used in tests and failure drills (`rkv start --faults`). A cut link drops everything, including
//! heartbeats, so existing connections time out and new ones fail. The set of faults is replaced
//! atomically and can be shared with other components that talk to peers. Without faults, a check
//! costs one relaxed atomic load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use rkv_ring::NodeName;

/// The faults injected into this node's links.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Faults {
    /// Nodes whose link is cut in both directions.
    pub dropped: BTreeSet<NodeName>,
    /// Nodes whose link is cut in one direction: they receive from this node, but it receives
    /// nothing from them.
    pub deaf_to: BTreeSet<NodeName>,
    /// The delay added in each direction to messages from and to these nodes.
    pub delay: BTreeMap<NodeName, Duration>,
}

/// The currently active [`Faults`].
#[derive(Debug, Default)]
pub struct FaultSwitch {
    any: AtomicBool,
    faults: ArcSwap<Faults>,
    /// See [`FaultSwitch::rejecting`].
    is_rejecting: bool,
}

impl FaultSwitch {
    /// Creates a switch with no faults.
    pub fn new() -> FaultSwitch {
        FaultSwitch::default()
    }

    /// Creates a switch whose cut links close their connections and refuse new ones, like a
    /// firewall that rejects packets. Nodes then detect a cut without waiting for a timeout.
    pub fn rejecting() -> FaultSwitch {
        FaultSwitch {
            is_rejecting: true,
            ..FaultSwitch::default()
        }
    }

    /// Replaces the active faults. An empty set restores all links.
    pub fn set(&self, faults: Faults) {
        let any = faults != Faults::default();
        self.faults.store(faults.into());
        self.any.store(any, Ordering::Relaxed);
    }

    /// Returns whether traffic to `name` is dropped.
    pub fn drops(&self, name: &NodeName) -> bool {
        self.any.load(Ordering::Relaxed) && self.faults.load().dropped.contains(name)
    }

    /// Returns whether connections with `name` are closed and refused.
    pub(crate) fn rejects(&self, name: &NodeName) -> bool {
        self.is_rejecting && self.drops(name)
    }

    /// Returns whether a handshake with `name` is left to time out.
    pub(crate) fn stalls_handshake(&self, name: &NodeName) -> bool {
        !self.is_rejecting && self.is_deaf_to(name)
    }

    /// Returns whether traffic from `name` is dropped.
    pub fn is_deaf_to(&self, name: &NodeName) -> bool {
        self.any.load(Ordering::Relaxed) && {
            let faults = self.faults.load();
            faults.dropped.contains(name) || faults.deaf_to.contains(name)
        }
    }

    /// Returns the delay injected into the link with `name`, if any.
    pub fn delay(&self, name: &NodeName) -> Option<Duration> {
        match self.any.load(Ordering::Relaxed) {
            true => self.faults.load().delay.get(name).copied(),
            false => None,
        }
    }
}
