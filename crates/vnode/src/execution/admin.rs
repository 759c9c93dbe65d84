//! Executes an operator's requests on the executor: lists, retries and drops timers and messages,
//! and deletes entries. No code of the service runs.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_messages::service::admin::{
    AdminOp, AdminPage, CommandAction, CommandKind, Selection, StoredCommand,
};
use rkv_messages::service::pack;
use rkv_storage::{Error, Space};

use super::Turn;
use crate::reply::{failed, rejected};
use crate::service::call::Outcome;
use crate::service::partition_reader::{cursor_of, position};
use crate::service::scheduled::{
    CommandEntry, Kind, NEVER_MS, command_id, due_ms, store_key_of, timer_key_parts,
};
use crate::service::transaction::{rewritten, tombstone_of, value_of};

/// Limits on the entries that one request reads.
const MAX_PAGE_COMMANDS: usize = 64;
const MAX_PAGE_BYTES: usize = 1 << 20;

/// A reply, and the entries to write by store key.
#[derive(Default)]
struct Draft {
    page: AdminPage,
    entries: Vec<(Bytes, Bytes)>,
}

/// Returns the outcome of `op`, none of which has taken effect yet.
pub(super) fn execute(turn: &Turn<'_>, op: &AdminOp) -> Outcome {
    let draft = match op {
        _ if !turn.writer.entries.schedule.is_enabled => Err(rejected(
            "only a `Handler` has timers, messages and entries to drop",
        )),
        // The index lacks the entries that the count has not reached.
        _ if !turn.writer.entries.is_counted() => Err(Answer::Busy),
        AdminOp::Commands { action, selection } => {
            apply_to_commands(turn, *action, selection).map_err(|error| failed(&error))
        }
        AdminOp::DropEntry(key) => drop_entry(turn, key).map_err(|error| failed(&error)),
        AdminOp::AcceptLoss | AdminOp::ForgetAborts => {
            Err(rejected("the request needs no executor"))
        }
    };
    match draft {
        Ok(draft) => Outcome {
            entries: draft.entries.into_iter().collect(),
            ..Outcome::reply(Answer::Custom(pack(&draft.page)))
        },
        Err(reply) => Outcome::reply(reply),
    }
}

fn drop_entry(turn: &Turn<'_>, key: &[u8]) -> Result<Draft, Error> {
    let (cx, reader, mut draft) = (turn.cx, turn.reader(false), Draft::default());
    if let Some(store_key) = reader.store_key(key)
        && let Some(entry) = reader
            .get(&store_key)?
            .filter(|entry| value_of(entry).is_some())
    {
        draft.page.has_changed = true;
        draft
            .entries
            .push((store_key, tombstone_of(&entry, cx.view.me(), cx.wall_ms)));
    }
    Ok(draft)
}

fn apply_to_commands(
    turn: &Turn<'_>,
    action: CommandAction,
    selection: &Selection,
) -> Result<Draft, Error> {
    let (cx, replica) = (turn.cx, &*turn.writer.entries);
    let keys = match selection {
        Selection::One(id) => vec![store_key_of(turn.id.service, id)],
        Selection::Page { from, is_dead_only } => {
            let (from, to) = (
                position(turn.id.service, from),
                replica.range(Space::Data).1,
            );
            replica
                .schedule
                .keys(&from..&to, *is_dead_only, MAX_PAGE_COMMANDS + 1)
        }
    };
    let (mut draft, mut bytes) = (Draft::default(), 0);
    draft.page.next = turn.reader(false).end();
    for (index, key) in keys.into_iter().enumerate() {
        if index == MAX_PAGE_COMMANDS || bytes >= MAX_PAGE_BYTES {
            draft.page.next = cursor_of(&key);
            break;
        }
        // An ID that is not in the index could name any other entry.
        let Some(failures) = replica.schedule.failures(&key) else {
            continue;
        };
        let entry = replica.get(cx.store, &key)?.unwrap_or_default();
        let Some((value, due_ms)) = value_of(&entry).zip(due_ms(&entry)) else {
            continue;
        };
        bytes += entry.len();
        let parsed = CommandEntry::parse(&value);
        let replacement = match (action, &parsed) {
            (CommandAction::List, _) | (CommandAction::Retry, None) => None,
            (CommandAction::Drop, _) => Some(tombstone_of(&entry, cx.view.me(), cx.wall_ms)),
            (CommandAction::Retry, Some(command)) => {
                let value = command.to_value(if command.is_dead() { 0 } else { due_ms }, None);
                Some(rewritten(&entry, &value, cx.view.me(), cx.wall_ms))
            }
        };
        let mut described = describe(&key, &parsed.unwrap_or_default(), due_ms);
        described.attempts += u32::from(failures.all);
        draft.page.commands.push(described);
        draft.entries.extend(replacement.map(|entry| (key, entry)));
    }
    Ok(draft)
}

/// Describes a timer or message, with only the attempts that its entry records.
fn describe(store_key: &Bytes, command: &CommandEntry<'_>, due_ms: u64) -> StoredCommand {
    let kind = match Kind::of(store_key) {
        Some(Kind::Timer) => CommandKind::Timer {
            name: Bytes::copy_from_slice(timer_key_parts(store_key).unwrap_or_default().1),
        },
        _ => CommandKind::Message {
            receiver: command.address.service.to_owned(),
        },
    };
    let dead_letter = command.dead_letter();
    StoredCommand {
        id: command_id(store_key),
        key: Bytes::copy_from_slice(command.address.key),
        kind,
        due_ms: Some(due_ms).filter(|due_ms| *due_ms != NEVER_MS),
        attempts: dead_letter
            .as_ref()
            .map_or(0, |dead_letter| dead_letter.attempts),
        error: dead_letter.map(|dead_letter| dead_letter.error),
    }
}
