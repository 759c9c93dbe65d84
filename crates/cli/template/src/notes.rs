//! A vnode service. The leader of the key's partition runs each command, and Raft replicates its
//! writes and timers together.

use std::time::Duration;

use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

pub(crate) const NOTES: &str = "notes";
const MAX_NOTES_PER_ACCOUNT: usize = 100;

/// Keeps the latest notes about each account. Each partition has one instance.
pub(crate) struct Notes;

#[derive(Serialize, Deserialize)]
pub(crate) enum NotesCommand {
    Add(String),
    List,
    /// Adds the note after a delay. Replaces the account's pending reminder.
    Remind {
        delay: Duration,
        note: String,
    },
}

impl Handler for Notes {
    type Value = Vec<String>;
    type Command = NotesCommand;
    /// The account's notes, newest first.
    type Reply = Vec<String>;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Vec<String>>,
        command: NotesCommand,
    ) -> Result<Vec<String>, HandlerError> {
        let account = entries.key();
        let mut notes = entries.get(account)?.unwrap_or_default();
        match command {
            NotesCommand::Add(note) => {
                notes.insert(0, note);
                notes.truncate(MAX_NOTES_PER_ACCOUNT);
                entries.put(account, &notes)?;
            }
            NotesCommand::List => {}
            NotesCommand::Remind { delay, note } => {
                // The timer is replicated like an entry, so it survives the loss of this node.
                entries.schedule::<Self>("reminder", delay, &NotesCommand::Add(note))?;
            }
        }
        Ok(notes)
    }
}
