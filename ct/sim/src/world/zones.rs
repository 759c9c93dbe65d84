//! The loss of a zone, and the gets and puts that the other zones must then serve.
//!
//! With three zones, every key keeps a majority of its owners, and no request fails. With two,
//! every key keeps an owner, and a sloppy get fails only if that owner has no value.

use rand::RngExt;
use rkv_kv::KvError;
use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus};
use rkv_quorum::tally::Role;

use super::splits::Split;
use super::{SimEvent, World};
use crate::disk::Crash;

/// The side of the partition that the lost zone is on.
const LOST: usize = 1;

impl World {
    pub(super) fn zone_of(&self, node: usize) -> Option<usize> {
        node.checked_rem(self.options.zones)
    }

    /// Cuts a random zone off. In half of the cases, its nodes are also down for `lasts_ms`.
    pub(super) fn lose_zone(&mut self, lasts_ms: u64) {
        let zone = Some(self.rng.random_range(0..self.options.zones));
        let nodes = 0..self.nodes.len();
        let sides: Vec<usize> = nodes
            .clone()
            .map(|node| usize::from(self.zone_of(node) == zone))
            .collect();
        if self.rng.random_range(0..2) == 0 && self.all_run() {
            self.count("zone killed");
            for node in nodes.filter(|node| sides[*node] == LOST) {
                self.crash(node, Crash::Kill);
                self.push(lasts_ms, SimEvent::Start { node });
            }
        }
        self.count("zone lost");
        self.separate(sides);
    }

    /// Returns whether a zone other than that of `node` is lost, and no further node is down.
    pub(super) fn has_lost_only_another_zone(&self, node: usize) -> bool {
        let Some(Split { sides, .. }) = &self.split else {
            return false;
        };
        let mut survivors = self.nodes.iter().zip(sides).filter(|(_, it)| **it != LOST);
        let has_second_fault = survivors.any(|(it, _)| it.running.is_none());
        self.options.zones > 0 && sides[node] != LOST && !has_second_fault
    }

    /// Returns the check for the error of a get or put of `key` that `node` starts now. `None`
    /// unless the node has detected the loss of another zone, and no further node is down.
    pub(super) fn zone_obligation(
        &mut self,
        node: usize,
        key: &str,
        is_get: bool,
    ) -> Option<impl Fn(&KvError) + Send + use<>> {
        if !self.has_lost_only_another_zone(node) {
            return None;
        }
        let request = self.obligation(node, key)?;
        let (_, preflist) = self.nodes[node]
            .running
            .as_ref()?
            .engine
            .preflist(key.as_bytes());
        let owners = preflist.places.iter().filter(|place| place.up).count();
        self.count(format!("request with {owners} owners after a zone loss"));
        let writable = self.writable.clone();
        if owners < self.options.zones - 1 {
            let why = format!("the loss of a zone leaves {key} with {owners} owners");
            writable.lock().failed(&request, "a quorum of owners", &why);
        }
        Some(move |error: &KvError| {
            if !(is_get && owners == 1 && owner_has_no_value(error)) {
                let operation = if is_get { "a get" } else { "a put" };
                writable.lock().failed(&request, operation, error);
            }
        })
    }
}

fn owner_has_no_value(error: &KvError) -> bool {
    let is_empty =
        |it: &ReplicaResult| it.role == Role::Owner && it.result == ReplicaStatus::NotFound;
    matches!(error, KvError::Quorum(error) if error.replicas.iter().any(is_empty))
}
