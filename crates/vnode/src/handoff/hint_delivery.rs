//! Schedules the passes of hinted handoff for one replica.

use rkv_messages::message::{Answer, RequestId, VnodeId};

use super::hint_drain::HintDrain;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::replica_store::{Contents, ReplicaStore, Write};
use crate::transfer::backoff::Backoff;
use crate::transfer::permits::{TransferClass, TransferPermit};

/// The state of a replica's hint delivery.
#[derive(Debug, Default)]
pub(crate) struct HintDelivery {
    /// The drain in progress.
    drain: Option<HintDrain>,
    /// Held while hints are being sent.
    permit: Option<TransferPermit>,
    backoff: Backoff,
}

impl HintDelivery {
    /// Returns whether the drain is waiting for a permit.
    pub(crate) fn waits_for_permit(&self, now_ms: u64) -> bool {
        let drain = self.drain.as_ref();
        self.permit.is_none() && drain.is_some_and(|drain| !drain.is_resting(now_ms))
    }

    /// Returns the reason why hints are not being delivered.
    pub(crate) fn trouble(&self) -> Option<&String> {
        let drain = self.drain.as_ref();
        drain
            .and_then(|drain| drain.trouble.as_ref())
            .or(self.backoff.trouble())
    }

    /// Returns the drain in progress.
    pub(crate) fn drain(&self) -> Option<&HintDrain> {
        self.drain.as_ref()
    }

    /// Lets the next drain start immediately, because a new ring may have other recipients.
    pub(crate) fn ring_changed(&mut self) {
        self.backoff.reset();
    }

    /// Handles a recipient's reply. Ignores replies to other requests.
    pub(crate) fn handle_reply(&mut self, now_ms: u64, id: RequestId, reply: &Answer) {
        if let Some(drain) = &mut self.drain {
            drain.filled(now_ms, id, reply);
        }
    }

    /// Starts or advances a drain. Returns the writes that settle the delivered hints.
    pub(crate) fn pump(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        if self.drain.is_none() && self.is_due(cx, vnode_id, contents.holding) {
            self.drain = Some(HintDrain::new(vnode_id, contents.holding));
        }
        let may_advance = self.acquire_permit(cx, vnode_id);
        let Some(mut drain) = self.drain.take_if(|_| may_advance) else {
            return Vec::new();
        };
        let delivered = drain.delivered;
        let writes = match drain.pump(cx, contents, ids, effects) {
            Ok(writes) => {
                cx.figures.drained(drain.delivered - delivered);
                if drain.delivered > delivered {
                    self.backoff.moved();
                }
                if drain.is_finished() {
                    // The remaining hints are for unreachable owners.
                    self.backoff.pause(cx.now_ms);
                } else {
                    self.drain = Some(drain);
                }
                writes
            }
            Err(error) => {
                self.backoff.failed(cx.now_ms, error.to_string());
                Vec::new()
            }
        };
        if self.drain().is_none_or(|drain| drain.is_resting(cx.now_ms)) {
            self.permit = None;
        }
        writes
    }

    /// Returns whether a drain may start, and any hint has a reachable recipient or can be dropped.
    fn is_due(&self, cx: &Cx<'_>, vnode_id: VnodeId, replica: &ReplicaStore) -> bool {
        if replica.hints() == 0 || cx.is_paused() || !self.backoff.is_over(cx.now_ms) {
            return false;
        }
        let (owners, counts) = (cx.view.owners_of(vnode_id), replica.hint_counts());
        counts.can_leave(cx.view.id(), &owners, |node| cx.view.is_up(node))
    }

    /// Returns whether a drain may advance, and acquires its permit if needed. It holds no permit
    /// while backing off or paused. A paused drain still settles the hints that were delivered.
    fn acquire_permit(&mut self, cx: &Cx<'_>, vnode_id: VnodeId) -> bool {
        let Some(is_resting) = self.drain().map(|drain| drain.is_resting(cx.now_ms)) else {
            return false;
        };
        if is_resting || cx.is_paused() {
            self.permit = None;
            return !is_resting;
        }
        if self.permit.is_none() {
            self.permit = cx.take_out(TransferClass::Hint, vnode_id);
        }
        self.permit.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Fixture, ID, TestVnode, VALUE, key};

    #[test]
    fn hint_waits_for_its_owner_and_is_deleted_once_acknowledged() {
        let mut node = Fixture::new(&["a", "b"]);
        let mut replica = node.replica_with(&[(1, VALUE)]);
        let contents = Contents::new(&replica, &TestVnode);
        let hint = contents
            .hint_of_key(&node.cx(), &key(1), &["b".into()], None)
            .unwrap();
        node.apply(&mut replica, [hint.clone()]);
        let (mut delivery, mut ids) = (HintDelivery::default(), Ids::new(ID, 0));
        let (contents, mut effects) = (Contents::new(&replica, &TestVnode), Vec::new());
        for (is_up, messages) in [(false, 0), (true, 1)] {
            node.set_up("b", is_up);
            assert_eq!(
                delivery.pump(&node.cx(), ID, contents, &mut ids, &mut effects),
                []
            );
            assert_eq!(effects.len(), messages);
        }
        delivery.handle_reply(node.now_ms, Ids::new(ID, 0).fresh(), &Answer::Stored);
        let writes = delivery.pump(&node.cx(), ID, contents, &mut ids, &mut effects);
        assert_eq!(writes, [Write::delete(hint.key)]);
    }
}
