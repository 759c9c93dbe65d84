//! Asks all members how their copies compare, and has them repaired.
//!
//! Each member looks after its own copies. One that is up and does not answer in time is listed as missing.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Message, RepairReport};
use rkv_ring::{NodeName, Partition};

use crate::engine::{Done, Engine};

/// How long members may take to answer.
const ASK_MS: u64 = 2_000;

/// What is asked of members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    /// Only of this partition.
    pub partition: Option<Partition>,
    /// Only of this member.
    pub node: Option<NodeName>,
    /// Whether exchanges are to begin.
    pub begin: bool,
}

/// What one member answered.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Told {
    /// Copies of which an exchange with each peer that is up begins now.
    pub begun: u32,
    /// Its copies that were asked about.
    pub copies: Vec<RepairReport>,
}

/// What was told, by member.
pub type ByNode = BTreeMap<NodeName, Told>;

impl Engine {
    /// Asks the members that can be reached; calls `done` with what those told that answered in time.
    pub fn mend(&self, ask: &Ask, done: Done<ByNode>) {
        let view = self.view();
        let wanted = |node: &&NodeName| ask.node.as_ref().is_none_or(|wanted| wanted == *node);
        let mut told = ByNode::new();
        if wanted(&self.me()) {
            let host = self.host();
            let begun = match ask.begin {
                true => host.begin_repair(ask.partition),
                false => 0,
            };
            let copies = host.repair_reports(ask.partition);
            told.insert(self.me().clone(), Told { begun, copies });
        }
        let others: BTreeSet<NodeName> = view.peers_up().filter(wanted).cloned().collect();
        let id = self.coordinator().fresh_id();
        let until_ms = self.now_ms() + ASK_MS;
        self.repairs()
            .wait(id, others.clone(), until_ms, told, done);
        for node in others {
            let message = Message::AskRepair {
                id,
                ring: view.id(),
                partition: ask.partition,
                begin: ask.begin,
            };
            self.send(&node, message);
        }
    }
}
