//! A replica's applied state: its place in the store, its last entry, its slots and its sessions.
//!
//! Everything is in the store, changed by the batch that applies an entry; here stands what is asked for with each command.

use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::{Change, Sessions};
use rkv_storage::{Batch, Error, Store};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ground::Ground;
use crate::layers::{Layer, Plot};
use crate::layout::{self, NOTE_BYTES, Note};
use crate::machine::Machines;
use crate::machine::running::{Found, Running};
use crate::replica::Stop;
use crate::shard::Shard;

/// Rows that are read at once.
const PAGE: usize = 1_024;

/// How far a state is, and what is known of all its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The last entry.
    pub(crate) index: u64,
    /// The log's time there.
    pub(crate) time_ms: u64,
    /// How many keys there are.
    pub(crate) keys: i64,
    /// See [`rkv_types::Outcome::last_id`].
    pub(crate) last_id: u64,
}

/// The state of one replica.
pub(crate) struct State {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) ground: Arc<Ground>,
    pub(crate) applied: Applied,
    pub(crate) shard: Shard,
    pub(crate) sessions: Sessions,
    /// Applied writes that the store may not show yet.
    pub(crate) fresh: Layer,
    /// Those of this program.
    pub(crate) machines: Machines,
    /// The group's machine; none: it serves Redis commands, or no command of a machine was carried out yet.
    pub(crate) running: Option<Running>,
    /// Why this program cannot go on with what is there.
    pub(crate) lacks: Option<Stop>,
}

/// A note that stands alone.
fn read<T: DeserializeOwned>(
    store: &Arc<dyn Store>,
    plot: u32,
    note: Note,
) -> Result<Option<T>, Error> {
    let bytes = store.get(&layout::note(plot, note, &[]))?;
    let read = bytes.map(|bytes| rmp_serde::from_slice(&bytes));
    read.transpose().map_err(damaged)
}

/// Where the state lies whose notes are in this plot, and which slots it has.
pub(crate) fn places(store: &Arc<dyn Store>, plot: u32) -> Result<(Ground, Shard), Error> {
    let shard: Shard = read(store, plot, Note::Shard)?.unwrap_or_default();
    let ground = read(store, plot, Note::Ground)?;
    let ground = ground.unwrap_or_else(|| Ground::new(shard.slots(), plot));
    Ok((ground, shard))
}

impl State {
    /// The state whose notes are in `plot`; nothing there is an empty one.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        plot: u32,
        machines: Machines,
    ) -> Result<State, Error> {
        let applied = read(&store, plot, Note::Applied)?.unwrap_or_default();
        let (ground, shard) = places(&store, plot)?;
        let mut sessions = Sessions::default();
        let (mut from, to) = layout::notes(plot, Note::Session);
        loop {
            let page = store.page(&from, &to, PAGE, usize::MAX)?;
            let Some((last, _)) = page.last() else {
                break;
            };
            from = rkv_storage::order::after(last);
            for (key, value) in page {
                if !sessions.load(&key[NOTE_BYTES..], value) {
                    return Err(damaged("a session"));
                }
            }
        }
        let (running, lacks) = match Running::open(&*store, plot, &machines)? {
            Found::Nothing => (None, None),
            Found::Running(running) => {
                let (store, ground) = (&*store, &ground);
                let stop = running.check_keyed_states(&Plot { store, ground });
                (Some(running), stop.map_err(damaged)?)
            }
            Found::Lacking(why) => (None, Some(why)),
        };
        Ok(State {
            store,
            ground: Arc::new(ground),
            applied,
            shard,
            sessions,
            fresh: Layer::default(),
            machines,
            running,
            lacks,
        })
    }

    pub(crate) fn table(&self) -> Plot<'_> {
        Plot {
            store: &*self.store,
            ground: &self.ground,
        }
    }

    /// Whether the store has it only as it was when it was saved last.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.running.as_ref().is_some_and(|it| it.one.is_some())
    }

    /// Writes what is noted of the state into another plot.
    pub(crate) fn write_notes(&self, plot: u32, batch: &mut Batch) {
        for (key, value) in self.sessions.rows() {
            batch.put(layout::note(plot, Note::Session, &key), value);
        }
        batch.put(
            layout::note(plot, Note::Applied, &[]),
            packed(&self.applied),
        );
    }

    /// Notes how far the state is.
    pub(crate) fn note_applied(&self, batch: &mut Batch) {
        let key = layout::note(self.ground.notes, Note::Applied, &[]);
        batch.put(key, packed(&self.applied));
    }

    /// Notes which slots it has, and where they lie.
    pub(crate) fn note_places(&self, batch: &mut Batch) {
        let note = |note| layout::note(self.ground.notes, note, &[]);
        batch.put(note(Note::Shard), self.shard.encode());
        batch.put(note(Note::Ground), self.ground.encode());
    }

    /// Writes the rows of sessions that changed.
    pub(crate) fn write_sessions(&self, changes: Vec<Change>, batch: &mut Batch) {
        for Change { key, value } in changes {
            let key = layout::note(self.ground.notes, Note::Session, &key);
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
    }

    /// Writes all of its notes: it is new.
    pub(crate) fn write_all_notes(&self, batch: &mut Batch) {
        self.write_notes(self.ground.notes, batch);
        self.note_places(batch);
        let machine = self.running.iter().filter(|it| it.one.is_none());
        let heads = machine.map(|it| it.head(self.ground.notes, None));
        batch.ops.extend(heads);
    }

    /// From this entry on it has no keys, and new ones lie in another plot.
    pub(crate) fn move_to(&mut self, plot: u32, batch: &mut Batch) {
        self.ground = Arc::new(self.ground.emptied(plot));
        self.fresh = Layer::default();
        batch.put(
            layout::note(self.ground.notes, Note::Ground, &[]),
            self.ground.encode(),
        );
    }
}

pub(crate) fn packed(value: &impl Serialize) -> Bytes {
    let packed = rmp_serde::to_vec_named(value);
    packed.expect("a plain structure").into()
}

pub(crate) fn damaged(what: impl std::fmt::Display) -> Error {
    Error::Corrupt(format!("of a strong keyspace: {what}"))
}

/// A copy that does not keep the buffer that the bytes came in.
pub(crate) fn detached(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
