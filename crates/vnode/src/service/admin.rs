//! Executes an operator's requests to one partition: lists, retries and drops timers and messages,
//! and deletes entries. No code of the service runs.

use bytes::Bytes;
use rkv_messages::coverage::Cursor;
use rkv_messages::handler::HandlerError;
use rkv_messages::message::{Answer, ServiceId, Span};
use rkv_messages::service::admin::{
    AdminOp, AdminPage, CommandAction, CommandKind, Selection, StoredCommand,
};
use rkv_messages::service::pack;
use rkv_ring::{NodeName, Slot};

use super::aborts::AbortJournal;
use super::call::Outcome;
use super::partition_reader::{cursor_of, position, sorted_key};
use super::scheduled::{
    CommandEntry, Kind, NEVER_MS, command_id, due_ms, store_key_of, timer_key_parts,
};
use super::transaction::{EntrySource, rewritten, tombstone_of, value_of};
use crate::replica_store::schedule::Schedule;
use crate::reply::rejected;

/// Limits on the entries that one request reads.
const MAX_PAGE_COMMANDS: usize = 64;
const MAX_PAGE_BYTES: usize = 1 << 20;

/// A reply, and the entries to write by store key.
#[derive(Default)]
struct Draft {
    page: AdminPage,
    entries: Vec<(Bytes, Bytes)>,
}

/// The partition to which a request applies.
pub(crate) struct AdminTarget<'a> {
    pub(crate) service: ServiceId,
    pub(crate) slots: Span,
    /// Must list all of its timers and messages.
    pub(crate) schedule: &'a Schedule,
    pub(crate) source: &'a dyn EntrySource,
    /// The writer of the new entries, and its Unix time.
    pub(crate) node: &'a NodeName,
    pub(crate) wall_ms: u64,
}

/// Returns the outcome of `op`, none of which has taken effect yet.
pub(crate) fn execute(target: &AdminTarget<'_>, op: &AdminOp) -> Outcome {
    let draft = match op {
        AdminOp::Commands { action, selection } => apply_to_commands(target, *action, selection),
        AdminOp::DropEntry(key) => drop_entry(target, key),
        AdminOp::AcceptLoss | AdminOp::ForgetAborts => Err("the request needs no executor".into()),
    };
    match draft {
        Ok(draft) => Outcome {
            entries: draft.entries.into_iter().collect(),
            ..Outcome::reply(Answer::Custom(pack(&draft.page)))
        },
        Err(error) => Outcome::reply(rejected(error.to_string())),
    }
}

/// Executes [`AdminOp::ForgetAborts`].
pub(crate) fn forget_aborts(aborts: &AbortJournal, service: ServiceId) -> Answer {
    match aborts.forget(service) {
        Ok(()) => Answer::Custom(pack(&AdminPage::default())),
        Err(error) => rejected(format!("failed to write the abort journal: {error}")),
    }
}

fn drop_entry(target: &AdminTarget<'_>, key: &[u8]) -> Result<Draft, HandlerError> {
    let (Slot(slot), mut draft) = (Slot::of(key), Draft::default());
    let store_key = sorted_key(target.service, slot, key);
    if (target.slots.first..=target.slots.last).contains(&slot)
        && let Some(entry) = target.source.get(&store_key)?
        && value_of(&entry).is_some()
    {
        draft.page.has_changed = true;
        let tombstone = tombstone_of(&entry, target.node, target.wall_ms);
        draft.entries.push((store_key, tombstone));
    }
    Ok(draft)
}

fn apply_to_commands(
    target: &AdminTarget<'_>,
    action: CommandAction,
    selection: &Selection,
) -> Result<Draft, HandlerError> {
    let AdminTarget {
        service,
        schedule,
        node,
        wall_ms,
        ..
    } = *target;
    let end = Cursor::start_of(target.slots.last + 1);
    let keys = match selection {
        Selection::One(id) => vec![store_key_of(service, id)],
        Selection::Page { from, is_dead_only } => {
            let (from, to) = (position(service, from), position(service, &end));
            schedule.keys(&from..&to, *is_dead_only, MAX_PAGE_COMMANDS + 1)
        }
    };
    let (mut draft, mut bytes) = (Draft::default(), 0);
    draft.page.next = end;
    for (index, key) in keys.into_iter().enumerate() {
        if index == MAX_PAGE_COMMANDS || bytes >= MAX_PAGE_BYTES {
            draft.page.next = cursor_of(&key);
            break;
        }
        // An ID that is not in the index could name any other entry.
        let Some(failures) = schedule.failures(&key) else {
            continue;
        };
        let entry = target.source.get(&key)?.unwrap_or_default();
        let Some((value, due_ms)) = value_of(&entry).zip(due_ms(&entry)) else {
            continue;
        };
        bytes += entry.len();
        let parsed = CommandEntry::parse(&value);
        let replacement = match (action, &parsed) {
            (CommandAction::List, _) | (CommandAction::Retry, None) => None,
            (CommandAction::Drop, _) => Some(tombstone_of(&entry, node, wall_ms)),
            (CommandAction::Retry, Some(command)) => {
                let value = command.to_value(if command.is_dead() { 0 } else { due_ms }, None);
                Some(rewritten(&entry, &value, node, wall_ms))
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
