//! The end of a run: after the last fault, the cluster must converge and return every key.

use super::{World, client};
use crate::node::SimNode;

impl World {
    /// After the last fault, returns whether the cluster has converged and all keys have been read
    /// back. Fails if it does not converge in time or a final read is wrong.
    pub(super) fn has_ended(&mut self) -> Result<bool, String> {
        if self.options.services.is_some() {
            return self.service_run_has_ended();
        }
        if let Some(before) = self.reading_back {
            let (nodes, last) = (&self.nodes, self.read_once);
            let read = self
                .observer
                .read_back(nodes, &self.history.lock(), before, last)?;
            let read = read
                && self.groups_are_read()?
                && self.replica_changes.lock().is_read_back()
                && self.collections_are_read()
                && self.check_counters()?
                && self.check_siblings()?;
            if read && !last {
                self.reading_back = None;
                self.read_once = true;
                self.resume_purging_on_one_node();
                return Ok(false);
            }
            return Ok(read);
        }
        if self.read_once {
            return self.reads_again();
        }
        if self.now() < self.options.trouble_ms + client::AFTERWARDS_MS {
            return Ok(false);
        }
        if let Err(why) = self.change_clients_are_done() {
            return self.not_yet(why);
        }
        if self.departures.has_shutdown() {
            return self.not_yet("a shutdown never ended".to_owned());
        }
        // It could drop a keyspace during the final reads.
        if self.is_changing_keyspaces() {
            return self.not_yet("a change of the keyspaces never ended".to_owned());
        }
        if self.rollback_steps > 0 {
            return Ok(false);
        }
        if !self.membership_fault_is_over() {
            return self.not_yet(format!("{:?} never ended", self.options.upheaval));
        }
        if self
            .nodes
            .iter()
            .any(|node| !node.left && node.disk.is_damaged())
        {
            return self.not_yet("a store is still damaged".to_owned());
        }
        let settled = self.observer.settled(&self.nodes, &self.history.lock());
        let settled = settled.and_then(|()| self.all_serve());
        let settled = settled.and_then(|()| self.bank_has_settled());
        match settled.and_then(|()| self.groups_have_settled()) {
            Ok(()) => {
                self.read_back();
                self.read_groups_back();
                self.read_own_n_keys_back();
                self.read_collections_back();
                self.read_counters_back();
                self.read_siblings_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// Fails unless every node serves clients. A node that was marked down serves again once it has
    /// a ring that lists it as up.
    fn all_serve(&self) -> Result<(), String> {
        let there = self.nodes.iter().filter(|node| !node.left);
        let serves = |node: &SimNode| {
            let running = node.running.as_ref();
            running.is_some_and(|running| running.engine.view().serves())
        };
        match there.into_iter().find(|node| !serves(node)) {
            Some(node) => Err(format!("{} does not serve", node.name)),
            None => Ok(()),
        }
    }

    /// Starts the second final read once the last expiry time has passed and the cluster has
    /// converged again.
    fn reads_again(&mut self) -> Result<bool, String> {
        let now_ms = self.now();
        let gone = self
            .observer
            .let_go(&self.nodes, &self.history.lock(), now_ms);
        if !gone? {
            return Ok(false);
        }
        match self.observer.settled_again(&self.nodes) {
            Ok(()) => {
                self.read_back();
                self.read_collections_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// Returns `Ok(false)` while there is time left to converge, and then fails with `why`.
    fn not_yet(&self, why: String) -> Result<bool, String> {
        if self.now() >= self.options.trouble_ms + self.options.settle_within_ms {
            return Err(format!("10 converges: {why}"));
        }
        Ok(false)
    }
}
