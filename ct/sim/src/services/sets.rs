//! An inline `Vnode` of grow-only sets. Adding a member a second time writes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_messages::service::{pack, unpack};
use rkv_ring::{Partition, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::{Context, Decision, Merged, Service, Vnode};

use super::journal::{Access, CallNumber, Execution, ServiceCommand, SharedJournal};

pub(crate) const ID: ServiceId = ServiceId(9);

/// The service, and each of its vnodes.
#[derive(Clone)]
pub(crate) struct Sets(pub(crate) SharedJournal);

pub(crate) fn store_key(key: &[u8]) -> Bytes {
    StoreKey::entry(Space::Data, ID.0, Slot::of(key).0, 0, key)
}

/// Decodes a stored set.
pub(crate) fn members(entry: &Bytes) -> BTreeSet<CallNumber> {
    unpack(entry).expect("failed to decode a stored set")
}

impl Service for Sets {
    fn id(&self) -> ServiceId {
        ID
    }

    fn name(&self) -> &'static str {
        "sets"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(self.clone())
    }
}

impl Vnode for Sets {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, key: Bytes) -> Decision {
        let Command::Custom(command) = command else {
            panic!("the service of sets received {command:?}");
        };
        let command: ServiceCommand = unpack(&command).expect("failed to decode a command");
        let Ok(stored) = (cx.held)(&store_key(&key)) else {
            return Decision::Answer(Answer::Busy, Bytes::new());
        };
        let mut set = stored.as_ref().map(members).unwrap_or_default();
        let new_entry = set.insert(command.call).then(|| pack(&set));
        let id = self.0.lock().record(Execution {
            node: cx.node.clone(),
            key: String::from_utf8_lossy(&key).into_owned(),
            command,
            access: Access::Members(set),
        });
        let answer = Answer::Custom(pack(&id.to_reply()));
        match new_entry {
            Some(value) => Decision::Write {
                key: store_key(&key),
                value,
                answer,
                known: None,
            },
            None => Decision::Answer(answer, Bytes::new()),
        }
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        let stored = stored.map(members).unwrap_or_default();
        let union = &stored | &members(incoming);
        match union == stored {
            true => Merged::Unchanged,
            false => Merged::Changed(pack(&union)),
        }
    }
}
