//! A state machine's instance on one replica.
//!
//! A header record names the state machine. A single state is stored next to it, in pages, as of
//! the last checkpoint. Per-key states are stored like keys.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use rkv_storage::{Error, Op, Store};
use rkv_types::{KeyPrefix, ReadError, Table as _};
use serde::{Deserialize, Serialize};

use super::stop::Stop;
use super::{Machine, Machines, State, guarded};
use crate::store::corrupt;
use crate::store::layout::{self, Note};
use crate::store::overlay::StoredTable;

/// Size of one stored page of a single state.
const PART_BYTES: usize = 256 << 10;
/// Maximum number of per-key states that are decoded when a replica opens.
const SAMPLED_STATES: usize = 16;

/// The stored header record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) machine: String,
    version: u32,
    /// The size of the single state; `None` if each key has a state.
    pub(crate) bytes: Option<u64>,
}

/// The machine of a group.
pub(crate) struct Running {
    pub(crate) name: String,
    pub(crate) machine: Arc<dyn Machine>,
    /// The highest command version so far.
    pub(crate) version: u32,
    /// The single state; `None` if each key has a state in the store.
    pub(crate) one: Option<One>,
}

/// A handle to a single state. Only tasks and exports lock it, never the driver.
#[derive(Clone)]
pub(crate) struct SingleState(Arc<Mutex<Box<dyn State>>>);

impl SingleState {
    fn new(state: Box<dyn State>) -> SingleState {
        SingleState(Arc::new(Mutex::new(state)))
    }

    /// Locks the state. It stays in use after a panic, which happens on all replicas alike.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Box<dyn State>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serializes the state.
    pub(crate) fn serialize(&self) -> Result<Bytes, String> {
        guarded(|| self.lock().written())
    }
}

/// A state in memory.
pub(crate) struct One {
    pub(crate) state: SingleState,
    /// Its size at the last checkpoint.
    pub(crate) saved_bytes: usize,
    /// Bytes logged since that checkpoint.
    pub(crate) logged_bytes: usize,
}

/// The state machine found under a prefix.
pub(crate) enum Found {
    /// None: no command has been applied yet, or the group holds Redis data.
    Nothing,
    /// A machine that this program runs.
    Running(Running),
    /// A machine that this program lacks or whose state it cannot decode.
    Unsupported(Stop),
}

impl Running {
    /// Creates a state machine in its initial state. Fails if this program cannot run it.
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
                state: SingleState::new(state),
                saved_bytes: 0,
                logged_bytes: 0,
            }),
        })
    }

    /// Returns an instance for another group of the keyspace; `None` for a single-state machine.
    pub(crate) fn for_another(&self) -> Option<Running> {
        self.one.is_none().then(|| Running {
            name: self.name.clone(),
            machine: self.machine.clone(),
            version: self.version,
            one: None,
        })
    }

    /// Opens the state machine stored under a prefix.
    pub(crate) fn open(
        store: &dyn Store,
        prefix: u32,
        machines: &Machines,
    ) -> Result<Found, Error> {
        let (from, to) = layout::notes(prefix, Note::Machine);
        let Some(head) = store.get(&from)? else {
            return Ok(Found::Nothing);
        };
        let head: Head = rkv_ring::msgpack::from_slice(&head).map_err(corrupt)?;
        let mut running = match Running::begin(&head.machine, machines) {
            Ok(running) => running,
            Err(stop) => return Ok(Found::Unsupported(stop)),
        };
        running.version = head.version;
        let machine = &running.machine;
        if let Err(stop) = check_version(&head.machine, &**machine, head.version) {
            return Ok(Found::Unsupported(stop));
        }
        if head.bytes.is_some() != machine.is_one() {
            return Ok(Found::Unsupported(Stop::new(format!(
                "machine {} has changed between `Node::machine` and `Node::machines`",
                head.machine
            ))));
        }
        let (Some(one), Some(bytes)) = (&mut running.one, head.bytes) else {
            return Ok(Found::Running(running));
        };
        let first = rkv_storage::key_encoding::after(&from);
        let parts = store.page(&first, &to, usize::MAX, usize::MAX)?;
        let written: Vec<u8> = parts
            .iter()
            .flat_map(|(_, part)| part.iter().copied())
            .collect();
        if written.len() as u64 != bytes {
            return Err(corrupt("incomplete state machine checkpoint"));
        }
        match guarded(|| machine.state(Some(&written))) {
            Ok(state) => one.state = SingleState::new(state),
            Err(error) => return Ok(Found::Unsupported(Stop::bad_state(&head.machine, &error))),
        }
        one.saved_bytes = written.len();
        Ok(Found::Running(running))
    }

    /// Decodes the states of a few keys, and returns a stop if there are some and none decodes.
    ///
    /// An incompatible program is thus noticed when it starts, and not only at the next command.
    /// A single undecodable state fails the calls for its key alone.
    pub(crate) fn check_keyed_states(
        &self,
        stored: &StoredTable<'_>,
    ) -> Result<Option<Stop>, ReadError> {
        if self.one.is_some() {
            return Ok(None);
        }
        let (key_prefix, mut slot, mut stop) = (KeyPrefix::default(), 0, None);
        let mut sampled = 0;
        while sampled < SAMPLED_STATES {
            let Some(used) = stored.next_slot(key_prefix, slot)? else {
                break;
            };
            let (from, to) = key_prefix.heads(used, 0);
            for (_, written) in stored.range(&from, &to, 1)? {
                sampled += 1;
                match guarded(|| self.machine.state(Some(&written))) {
                    Ok(_) => return Ok(None),
                    Err(error) => stop = Some(Stop::bad_state(&self.name, &error)),
                }
            }
            slot = used + 1;
        }
        Ok(stop)
    }

    /// Returns the write of the header record.
    pub(crate) fn head(&self, prefix: u32, bytes: Option<u64>) -> Op {
        let head = Head {
            machine: self.name.clone(),
            version: self.version,
            bytes,
        };
        let head = rmp_serde::to_vec_named(&head).expect("a plain structure");
        Op::Put(layout::meta(prefix, Note::Machine, &[]), head.into())
    }

    /// Returns the writes that store a single state under a prefix.
    pub(crate) fn rows(&self, prefix: u32, written: &Bytes) -> Vec<Op> {
        let parts = (0..written.len()).step_by(PART_BYTES).zip(0_u32..);
        let parts = parts.map(|(at, number)| {
            let part = written.slice(at..written.len().min(at + PART_BYTES));
            Op::Put(
                layout::meta(prefix, Note::Machine, &number.to_be_bytes()),
                part,
            )
        });
        let head = self.head(prefix, Some(written.len() as u64));
        std::iter::once(head).chain(parts).collect()
    }
}

/// Fails if this program's `machine` is older than the `version` that its group has reached.
pub(crate) fn check_version(name: &str, machine: &dyn Machine, version: u32) -> Result<(), Stop> {
    match machine.version() {
        supported if supported >= version => Ok(()),
        supported => Err(Stop::new(format!(
            "machine {name} has reached version {version}, and this program has version {supported}"
        ))),
    }
}
