//! A machine's state on one replica.
//!
//! A head says which machine it is. Beside it lies the only state, in pages, as it was when it was saved last; states by key
//! lie where keys do.

use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{Error, Op, Store};
use rkv_types::{Place, Table as _, Unreadable};
use serde::{Deserialize, Serialize};

use super::{Machine, Machines, State, guarded};
use crate::layers::Plot;
use crate::layout::{self, Note};
use crate::replica::Stop;
use crate::state::damaged;

/// So long is a part of the state in the store.
const PART_BYTES: usize = 256 << 10;
/// Maximum number of per-key states that are decoded when a replica opens.
const SAMPLED_STATES: usize = 16;

/// As it lies in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    machine: String,
    version: u32,
    /// How long the only state is; none: there is one for each key.
    bytes: Option<u64>,
}

/// The machine of a group.
pub(crate) struct Running {
    pub(crate) name: String,
    pub(crate) machine: Arc<dyn Machine>,
    /// The highest of its commands so far.
    pub(crate) version: u32,
    /// The only state; none: there is one for each key, in the store.
    pub(crate) one: Option<One>,
}

/// A state in memory.
pub(crate) struct One {
    pub(crate) state: Box<dyn State>,
    /// How long it was when it was saved last.
    pub(crate) saved_bytes: usize,
    /// How long the log has become since.
    pub(crate) logged_bytes: usize,
}

/// What a plot says of a machine.
pub(crate) enum Found {
    /// Nothing: no command was carried out yet, or it holds what Redis commands wrote.
    Nothing,
    /// A machine that this program runs.
    Running(Running),
    /// One that it does not run, or whose state it cannot read: why.
    Lacking(Stop),
}

impl Running {
    /// A machine that nothing was asked of yet. An error says why this program cannot run it.
    pub(crate) fn begin(name: &str, machines: &Machines) -> Result<Running, Stop> {
        let machine = machines.get(name);
        let machine = machine.ok_or_else(|| Stop::machine_missing(name))?;
        let state = guarded(|| machine.is_one().then(|| machine.state(None)).transpose());
        let state = state.map_err(|error| {
            Stop::new(format!("machine {name} cannot create its state: {error}"))
        })?;
        Ok(Running {
            name: name.to_owned(),
            machine: machine.clone(),
            version: 1,
            one: state.map(|state| One {
                state,
                saved_bytes: 0,
                logged_bytes: 0,
            }),
        })
    }

    /// The same machine for another group of its keyspace. An only state has none.
    pub(crate) fn for_another(&self) -> Option<Running> {
        self.one.is_none().then(|| Running {
            name: self.name.clone(),
            machine: self.machine.clone(),
            version: self.version,
            one: None,
        })
    }

    /// What lies in a plot.
    pub(crate) fn open(store: &dyn Store, plot: u32, machines: &Machines) -> Result<Found, Error> {
        let (from, to) = layout::notes(plot, Note::Machine);
        let Some(head) = store.get(&from)? else {
            return Ok(Found::Nothing);
        };
        let head: Head = rmp_serde::from_slice(&head).map_err(damaged)?;
        let mut running = match Running::begin(&head.machine, machines) {
            Ok(running) => running,
            Err(why) => return Ok(Found::Lacking(why)),
        };
        running.version = head.version;
        let machine = &running.machine;
        if let Err(stop) = check_version(&head.machine, &**machine, head.version) {
            return Ok(Found::Lacking(stop));
        }
        if head.bytes.is_some() != machine.is_one() {
            return Ok(Found::Lacking(Stop::new(format!(
                "machine {} has changed between `Node::machine` and `Node::machines`",
                head.machine
            ))));
        }
        let (Some(one), Some(bytes)) = (&mut running.one, head.bytes) else {
            return Ok(Found::Running(running));
        };
        let first = rkv_storage::order::after(&from);
        let parts = store.page(&first, &to, usize::MAX, usize::MAX)?;
        let written: Vec<u8> = parts
            .iter()
            .flat_map(|(_, part)| part.iter().copied())
            .collect();
        if written.len() as u64 != bytes {
            return Err(damaged("a part of a machine's state"));
        }
        match guarded(|| machine.state(Some(&written))) {
            Ok(state) => one.state = state,
            Err(error) => return Ok(Found::Lacking(Stop::bad_state(&head.machine, &error))),
        }
        one.saved_bytes = written.len();
        Ok(Found::Running(running))
    }

    /// Decodes the states of a few keys, and returns a stop if there are some and none decodes.
    ///
    /// An incompatible program is thus noticed when it starts, and not only at the next command.
    /// A single undecodable state fails the calls for its key alone.
    pub(crate) fn check_keyed_states(&self, plot: &Plot<'_>) -> Result<Option<Stop>, Unreadable> {
        if self.one.is_some() {
            return Ok(None);
        }
        let (place, mut slot, mut stop) = (Place::default(), 0, None);
        for _ in 0..SAMPLED_STATES {
            let Some(used) = plot.next_slot(place, slot)? else {
                break;
            };
            let (from, to) = place.heads(used, 0);
            for (_, written) in plot.range(&from, &to, 1)? {
                match guarded(|| self.machine.state(Some(&written))) {
                    Ok(_) => return Ok(None),
                    Err(error) => stop = Some(Stop::bad_state(&self.name, &error)),
                }
            }
            slot = used + 1;
        }
        Ok(stop)
    }

    /// The row that names it, in a plot.
    pub(crate) fn head(&self, plot: u32, bytes: Option<u64>) -> Op {
        let head = Head {
            machine: self.name.clone(),
            version: self.version,
            bytes,
        };
        let head = rmp_serde::to_vec_named(&head).expect("a plain structure");
        Op::Put(layout::note(plot, Note::Machine, &[]), head.into())
    }

    /// The only state, as rows of a plot.
    pub(crate) fn rows(&self, plot: u32, written: &Bytes) -> Vec<Op> {
        let parts = (0..written.len()).step_by(PART_BYTES).zip(0_u32..);
        let parts = parts.map(|(at, number)| {
            let part = written.slice(at..written.len().min(at + PART_BYTES));
            Op::Put(
                layout::note(plot, Note::Machine, &number.to_be_bytes()),
                part,
            )
        });
        let head = self.head(plot, Some(written.len() as u64));
        std::iter::once(head).chain(parts).collect()
    }
}

/// Fails if this program's `machine` is older than the `version` that its group has reached.
pub(crate) fn check_version(name: &str, machine: &dyn Machine, version: u32) -> Result<(), Stop> {
    match machine.version() {
        own if own >= version => Ok(()),
        own => Err(Stop::new(format!(
            "machine {name} has reached version {version}, and this program has version {own}"
        ))),
    }
}
