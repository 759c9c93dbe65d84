//! Counts transfers, and the steps of transfers in which nodes crash.

use std::collections::BTreeSet;

use rkv_messages::message::{Message, RequestId, ServiceId, VnodeId};
use rkv_ring::Partition;
use rkv_vnode::actor::Step;

use super::World;
use crate::coverage::death_amid;

impl World {
    /// Returns the current transfer steps of the replica of `partition` at `node`.
    pub(super) fn steps(&self, node: usize, partition: Partition) -> Vec<Step> {
        let copy = VnodeId {
            service: ServiceId(1),
            partition,
        };
        let running = self.nodes[node].running.as_ref();
        let steps = running.and_then(|running| {
            let host = running.engine.host();
            host.inspect(copy, |_, actor| actor.steps())
        });
        steps.unwrap_or_default()
    }

    /// Counts a crash of `node` once for each transfer step that it is in.
    pub(super) fn count_steps(&mut self, node: usize) {
        let partitions = (0..self.options.partitions).map(Partition);
        let steps: BTreeSet<Step> = partitions
            .flat_map(|partition| self.steps(node, partition))
            .collect();
        for step in steps {
            self.count(death_amid(step));
        }
    }

    /// Counts an outgoing message by its kind of transfer, if it belongs to one.
    pub(super) fn count_flow(&mut self, from: usize, message: &Message) {
        let flow = match message {
            Message::HandoffMarked { equal: true, .. } => Some("transfer ownership"),
            Message::HandoffOpened { kept: Some(_), .. } => Some("transfer ownership resumed"),
            Message::Fill { id, copy, .. } => self.flow(from, *copy, *id),
            Message::SumsAre {
                equal_chunks: Some(equal),
                ..
            } => Some(match equal.is_empty() {
                true => "chunks all differ",
                false => "chunks skipped",
            }),
            _ => None,
        };
        if let Some(flow) = flow {
            self.count(flow);
        }
    }

    fn flow(&self, from: usize, copy: VnodeId, id: RequestId) -> Option<&'static str> {
        let running = self.nodes[from].running.as_ref()?;
        let host = running.engine.host();
        let step = host.inspect(copy, |_, actor| actor.step_of(id))??;
        match step {
            Step::DrainingHints => Some("transfer hinted"),
            Step::CatchingUp => Some("transfer catching up"),
            Step::Mending => Some("transfer repair"),
            Step::Covering => Some("transfer old replica"),
            _ => None,
        }
    }
}
