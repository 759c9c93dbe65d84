//! Runs a [`Merging`] machine as a service on the ring.

use rkv_client::machine::{Cx, MachineRequest};
use rkv_client::{Data, Machine, Merging};
use rkv_groups::machine::QueryContext;
use rkv_messages::handler::BoxFuture;
use rkv_messages::machine::opaque;
use rkv_messages::machine_keys::KeysRequest;

use crate::machines::codec::{decode, encode};
use crate::machines::hooks::InitArg;
use crate::machines::isolated::{check_sizes, reject};
use crate::{
    Answer, Bytes, Command, Context, Decision, EntryMeta, Merged, Partition, Service, ServiceId,
    Slot, Space, StoreKey, Vnode,
};

const STATE: &str = "the state";

/// The service of a merging state machine.
pub(crate) struct MergingMachine<M> {
    name: &'static str,
    id: ServiceId,
    init: InitArg<M>,
}

impl<M> MergingMachine<M> {
    pub(crate) fn new(name: &'static str, id: ServiceId, init: InitArg<M>) -> MergingMachine<M> {
        MergingMachine { name, id, init }
    }
}

impl<M: Merging> Service for MergingMachine<M> {
    fn id(&self) -> ServiceId {
        self.id
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(MergingVnode {
            name: self.name,
            id: self.id,
            init: self.init.clone(),
            effects: Vec::new(),
        })
    }
}

struct MergingVnode<M> {
    name: &'static str,
    id: ServiceId,
    init: InitArg<M>,
    /// The side effects of the last command.
    effects: Vec<BoxFuture>,
}

/// Marks a deletable state, which is stored as the state, this marker and the time at which it
/// became deletable. It is reaped once all replicas have had it for `delete.grace_s`.
const DELETION_MARKER: &[u8] = b"gone";

/// Returns the Unix time in milliseconds at which a state became deletable, or `None` if it is
/// live.
fn gone_ms<M: Data>(entry: &[u8]) -> Option<u64> {
    let state_len = entry.len().checked_sub(DELETION_MARKER.len() + 8)?;
    let (state, end) = entry.split_at(state_len);
    let ms = end.strip_prefix(DELETION_MARKER)?.try_into().ok()?;
    // A live state may happen to end in the same bytes, but then it does not decode without them.
    decode::<M>(state, STATE).ok()?;
    Some(u64::from_be_bytes(ms))
}

/// Encodes a state for storage, with the deletion marker if it is deletable.
fn stored<M: Machine>(state: &M, gone_ms: Option<u64>) -> Result<Bytes, String> {
    let written = encode(state)?;
    Ok(match gone_ms.filter(|_| state.is_gone()) {
        Some(ms) => [&written, DELETION_MARKER, &ms.to_be_bytes()]
            .concat()
            .into(),
        None => written,
    })
}

impl<M: Merging> MergingVnode<M> {
    fn execute(
        &mut self,
        cx: &Context<'_>,
        encoded: &Bytes,
        key: &Bytes,
    ) -> Result<Decision, String> {
        let (request, needs_state) = match opaque(encoded) {
            Some(request) => (request, false),
            None => match KeysRequest::decode(encoded) {
                Some(KeysRequest::ReadExisting {
                    query,
                    is_stale: false,
                }) => (MachineRequest::Read(query), true),
                Some(KeysRequest::ReadExisting { query, .. }) => {
                    (MachineRequest::Stale(query), true)
                }
                _ => return Err("cannot decode the request".to_owned()),
            },
        };
        let store_key = StoreKey::entry(Space::Data, self.id.0, Slot::of(key).0, 0, key);
        let current = (cx.held)(&store_key).map_err(|error| error.to_string())?;
        let state = current.as_ref().map(|current| decode::<M>(current, STATE));
        let mut state = state.unwrap_or_else(|| Ok(self.init.initial_state()))?;
        // A deletable state is kept only to be merged.
        let exists = current.is_some() && !state.is_gone();
        let is_stale = matches!(request, MachineRequest::Stale(_));
        let command = match request {
            MachineRequest::Write(command) => decode(&command, "the command")?,
            MachineRequest::Read(query) | MachineRequest::Stale(query) => {
                let cx = QueryContext {
                    keyspace: self.name,
                    key,
                    exists,
                    is_stale,
                };
                let query = || decode(&query, "the query");
                let result = match exists || !needs_state {
                    true => encode(&self.init.query(&state, cx, query)?.0)?,
                    false => Bytes::new(),
                };
                return Ok(Decision::Answer(Answer::Custom(result), Bytes::new()));
            }
            MachineRequest::Leader(()) | MachineRequest::HandOver(_) => {
                return Err(format!(
                    "machine {} has no leader: any owner of a key accepts commands",
                    self.name
                ));
            }
        };
        state.check(&command)?;
        let machine_cx = Cx::new(cx.node.as_str(), key, cx.wall_ms, (0, M::VERSION));
        let mut machine_cx = machine_cx.of_instance(self.name, exists, self.init.as_any());
        let reply = state.apply(&mut machine_cx, command);
        // A state that was already deletable keeps its original time.
        let gone_ms = current.as_ref().and_then(|current| gone_ms::<M>(current));
        let gone_ms = gone_ms.unwrap_or(cx.wall_ms);
        let value = stored(&state, Some(gone_ms))?;
        let answer = Answer::Custom(encode(&reply)?);
        let decision = match current.as_ref() == Some(&value) {
            true => Decision::Answer(answer, Bytes::new()),
            false => Decision::Write {
                key: store_key,
                value,
                answer,
                known: None,
            },
        };
        // A command that is rejected must not start its effects.
        check_sizes(&decision)?;
        self.effects = machine_cx.into_later();
        Ok(decision)
    }
}

impl<M: Merging> Vnode for MergingVnode<M> {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, key: Bytes) -> Decision {
        let decided = match command {
            Command::Custom(request) => self.execute(cx, &request, &key),
            _ => Err("a state machine accepts only its own commands and queries".to_owned()),
        };
        decided.unwrap_or_else(reject)
    }

    fn is_stale_read(&self, command: &Bytes) -> bool {
        matches!(opaque(command), Some(MachineRequest::Stale(_)))
            || matches!(
                KeysRequest::decode(command),
                Some(KeysRequest::ReadExisting { is_stale: true, .. })
            )
    }

    fn take_futures(&mut self) -> Vec<BoxFuture> {
        std::mem::take(&mut self.effects)
    }

    fn handle_coverage(
        &mut self,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        let query_entry = |(key, state): (Bytes, Bytes)| {
            let state = decode::<M>(&state, STATE)?;
            encode(&(key, state.query(decode(query, "the query")?)))
        };
        entries.into_iter().map(query_entry).collect()
    }

    fn merge(&self, current: Option<&Bytes>, incoming: &Bytes) -> Merged {
        self.try_merge(current, incoming)
            .unwrap_or(Merged::Unchanged)
    }

    fn try_merge(&self, current: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        let Some(current) = current else {
            // Kept even if this program cannot decode it: the sender may delete its replica next.
            return Ok(Merged::Changed(incoming.clone()));
        };
        if current == incoming {
            // An import tests a state by merging it with itself.
            return decode::<M>(current, STATE).map(|_| Merged::Unchanged);
        }
        let mut state = decode::<M>(current, STATE)?;
        state.merge(decode(incoming, STATE)?);
        let merged = stored(&state, gone_ms::<M>(current).max(gone_ms::<M>(incoming)))?;
        Ok(match merged == *current {
            true => Merged::Unchanged,
            false => Merged::Changed(merged),
        })
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        let gone_ms = gone_ms::<M>(entry);
        EntryMeta {
            digest: self.digest(entry),
            newest: 0,
            is_value: gone_ms.is_none(),
            ends_ms: None,
            trace_ms: gone_ms,
            buries: 0,
            needs_parts: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    /// The highest number seen. A state of 0 is deletable.
    #[derive(Default, Serialize, Deserialize)]
    struct Highest(u64, String);

    impl Machine for Highest {
        type Command = u64;
        type Reply = ();
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, _: &mut Cx<'_>, number: u64) {
            self.0 = number;
        }

        fn query(&self, (): ()) -> u64 {
            self.0
        }

        fn is_gone(&self) -> bool {
            self.0 == 0
        }
    }

    impl Merging for Highest {
        fn merge(&mut self, other: Highest) {
            self.0 = self.0.max(other.0);
        }
    }

    #[test]
    fn deletable_state_records_its_deletion_time() {
        let service = MergingMachine::<Highest>::new("highest", ServiceId(200), InitArg::none());
        let vnode = service.vnode(Partition(0));
        let entry = |number, ms| stored(&Highest(number, "a".into()), Some(ms)).unwrap();
        let trace = |entry: &Bytes| vnode.nature(entry).trace_ms;
        assert_eq!((trace(&entry(0, 7)), trace(&entry(3, 7))), (Some(7), None));
        assert_eq!(
            vnode.merge(Some(&entry(0, 7)), &entry(0, 5)),
            Merged::Unchanged
        );
        let later = Merged::Changed(entry(0, 7));
        assert_eq!(vnode.merge(Some(&entry(0, 5)), &entry(0, 7)), later);
        let stays = Merged::Changed(entry(3, 0));
        assert_eq!(vnode.merge(Some(&entry(0, 7)), &entry(3, 0)), stays);
        let text = String::from_utf8([DELETION_MARKER, &[0; 8]].concat()).unwrap();
        let ends_so = encode(&Highest(3, text)).unwrap();
        assert_eq!(trace(&ends_so), None);
    }
}
