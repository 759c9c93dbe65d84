//! Accepts the messages of other Raft partitions. No code of the service runs, so a message that
//! fails later blocks no stream.
//!
//! **Invariant:** a message is stored in the same log entry that raises its stream's last number.
//! It is thus accepted once, however often it is sent, and leaves no receipt that could expire.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_messages::service::raft::MessagePage;
use rkv_ring::Slot;

use super::numbers::MessageNumbers;
use super::step::Step;
use crate::fault::Fault;
use crate::replica_store::schedule::Schedule;
use crate::service::scheduled::{ScheduledCommand, inbound_key};
use crate::service::transaction::rewritten;

/// The number of waiting messages from which a partition accepts no more.
const MAX_INBOUND: usize = 10_000;

/// Stores the new messages of `page` in their order. The inner error is why it accepts none now.
pub(super) fn accept(
    step: &mut Step<'_>,
    schedule: &mut Schedule,
    numbers: &mut MessageNumbers,
    page: MessagePage,
) -> Result<Result<Answer, &'static str>, String> {
    let partition = step.partition;
    let (inbound, memory) = (
        schedule.size().inbound,
        &partition.resources.memory.schedules,
    );
    let slots = partition.slots.first..=partition.slots.last;
    if inbound >= MAX_INBOUND || (inbound > 0 && memory.used() / 2 >= memory.limit()) {
        return Ok(Err("its queue is full"));
    } else if step.turn.is_full {
        return Ok(Err("its stores are full"));
    } else if !page
        .messages
        .iter()
        .all(|it| slots.contains(&Slot::of(&it.key).0))
    {
        return Ok(Err(
            "the service has been created again with other partitions",
        ));
    }
    let accepted = match step.fault {
        Fault::MessageCursorIgnored => 0,
        _ => step.store.last_number(&page.stream)?,
    };
    let mut last = None;
    for message in page.messages.into_iter().filter(|it| it.number > accepted) {
        let id = numbers.ids(step)?.nth(1);
        let store_key = inbound_key(partition.id.service, &message.key, &id);
        let command = ScheduledCommand {
            service: partition.name.to_owned(),
            key: message.key,
            command: message.command,
        };
        let entry = rewritten(
            &[],
            &command.to_value(0),
            &partition.node,
            step.turn.unix_ms,
        );
        numbers.record(&store_key);
        step.put(schedule, &store_key, &entry)?;
        last = Some(message.number);
    }
    if let Some(number) = last {
        step.store.set_last_number(&page.stream, number)?;
    }
    Ok(Ok(Answer::Custom(Bytes::new())))
}
