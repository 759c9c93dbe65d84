//! A vnode service. One owner of the key runs each command, and replicates its writes. There is no
//! consensus: if two owners write an entry concurrently, the later write wins.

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
        if let NotesCommand::Add(note) = command {
            notes.insert(0, note);
            notes.truncate(MAX_NOTES_PER_ACCOUNT);
            entries.put(account, &notes)?;
        }
        Ok(notes)
    }
}
