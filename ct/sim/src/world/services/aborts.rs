//! A timer that aborts the process of each node that runs it, and a supervisor that restarts them.
//!
//! Invariant 61: that timer aborts no node more than twice.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use rand::RngExt;
use rkv_ring::NodeName;
use rkv_vnode::{Host, MemoryAbortFile};

use crate::disk::Crash;
use crate::world::{SimEvent, World};

const MAX_ABORTS: u32 = 2;
const RESTART_AFTER_MS: Range<u64> = 100..1_000;

/// The abort journals of all nodes.
#[derive(Default)]
pub(in crate::world) struct Aborts {
    files: RefCell<BTreeMap<usize, MemoryAbortFile>>,
    /// The content of a file at the moment of an abort. The simulated handler returns nonetheless.
    left_behind: RefCell<BTreeMap<usize, Vec<u8>>>,
    counts: BTreeMap<usize, u32>,
    /// Whether a client has set the timer.
    pub(super) is_armed: bool,
}

impl Aborts {
    pub(in crate::world) fn file_of(&self, node: usize) -> MemoryAbortFile {
        self.files.borrow_mut().entry(node).or_default().clone()
    }

    /// Gives a booting node its journal.
    pub(in crate::world) fn open(&self, node: usize, host: &Host) {
        let file = self.file_of(node);
        let content = self
            .left_behind
            .borrow_mut()
            .remove(&node)
            .unwrap_or_else(|| file.content());
        let journal = &host.service_resources().aborts;
        (journal.open(Box::new(file), &content, host.wall_ms())).expect("memory is writable");
    }
}

impl World {
    /// Kills a node whose journal had `content` when the timer ran.
    pub(super) fn abort(&mut self, name: &NodeName, content: Vec<u8>) -> Result<(), String> {
        let node = self.index(name).expect("a node has run the timer");
        let aborts = &mut self.services.aborts;
        aborts.left_behind.get_mut().insert(node, content);
        let count = aborts.counts.entry(node).or_default();
        *count += 1;
        if *count > MAX_ABORTS {
            return Err(format!(
                "61 aborts: one timer has aborted {name} {count} times"
            ));
        }
        self.count("timer aborted its node");
        self.crash(node, Crash::Kill);
        let after = self.rng.random_range(RESTART_AFTER_MS);
        self.push(after, SimEvent::Start { node });
        Ok(())
    }
}
