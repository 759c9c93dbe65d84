//! Runs the command of a vnode that is no handler, under the actor's lock.

use std::time::Instant;

use bytes::Bytes;

use super::Turn;
use crate::service::call::{Mode, Outcome, PendingCall};
use crate::service::partition_reader::PartitionReader;
use crate::service::{Call, Context};

/// Returns the outcome of `call`, none of which has taken effect yet.
pub(super) fn execute(turn: &mut Turn<'_>, call: &PendingCall) -> Outcome {
    // Only the metrics depend on this clock.
    let started = Instant::now();
    let (cx, replica, vnode) = (turn.cx, &*turn.writer.entries, &mut *turn.writer.vnode);
    let reader = PartitionReader {
        service: turn.id.service,
        replica,
        store: cx.store,
        is_sorted: vnode.has_sorted_keys(),
        is_fallback: call.mode == Mode::Fallback,
    };
    let look = |key: &Bytes, see: &mut dyn FnMut(Option<&[u8]>)| match reader.is_fallback {
        true => reader.get(key).map(|entry| see(entry.as_deref())),
        false => replica.look(cx.store, key, see),
    };
    let context = Context {
        node: cx.view.me(),
        partition: turn.id.partition,
        wall_ms: cx.wall_ms,
        floor: turn.writer.phase.floor(),
        floors: replica.floors(),
        reaped: turn.reap_watermark,
        held: &|key| reader.get(key),
        look: &look,
    };
    let call = Call {
        key: call.key.clone(),
        command: call.command.clone(),
        reader,
        timestamp: call.scope.each,
    };
    let mut outcome = Outcome::from(vnode.handle_call(&context, call));
    outcome.futures = vnode.take_futures();
    if let Some(counters) = cx.figures.service(turn.id.service) {
        counters.count_command(&outcome, started.elapsed());
    }
    outcome
}
