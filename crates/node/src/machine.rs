//! Runs a [`Merging`] machine as a service on the ring.

use std::marker::PhantomData;

use rkv_client::machine::{Ask, Cx};
use rkv_client::{Data, Machine, Merging};
use tokio::runtime::Handle;

use crate::codec::{decode, encode};
use crate::isolated::{check_sizes, reject};
use crate::{
    Answer, Bytes, Command, Context, Decision, Merged, Nature, Partition, Service, ServiceId, Slot,
    Space, StoreKey, Vnode,
};

const STATE: &str = "the state";

/// A machine's service and its vnodes.
pub(crate) struct Hosted<M> {
    name: &'static str,
    id: ServiceId,
    /// Where commands have something done outside; there once the node runs.
    runtime: Option<Handle>,
    machine: PhantomData<fn() -> M>,
}

impl<M> Hosted<M> {
    pub(crate) fn new(name: &'static str, id: ServiceId) -> Hosted<M> {
        Hosted {
            name,
            id,
            runtime: Handle::try_current().ok(),
            machine: PhantomData,
        }
    }
}

impl<M: Merging> Service for Hosted<M> {
    fn id(&self) -> ServiceId {
        self.id
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Hosted::<M>::new(self.name, self.id))
    }
}

/// Stands behind a state that can go, before the time since when that is so. It goes once all copies have it so for `delete.grace_s`.
const GONE: &[u8] = b"gone";

/// Since when a state can go, in unix milliseconds; `None`: it is to stay.
fn gone_ms<M: Data>(entry: &[u8]) -> Option<u64> {
    let behind = entry.len().checked_sub(GONE.len() + 8)?;
    let (state, end) = entry.split_at(behind);
    let ms = end.strip_prefix(GONE)?.try_into().ok()?;
    // A state may end so by itself, and is none without that end.
    decode::<M>(state, STATE).ok()?;
    Some(u64::from_be_bytes(ms))
}

/// A state as it is stored.
fn stored<M: Machine>(state: &M, gone_ms: Option<u64>) -> Result<Bytes, String> {
    let written = encode(state)?;
    Ok(match gone_ms.filter(|_| state.is_gone()) {
        Some(ms) => [&written, GONE, &ms.to_be_bytes()].concat().into(),
        None => written,
    })
}

impl<M: Merging> Hosted<M> {
    fn ask(&self, cx: &Context<'_>, asked: &Bytes, key: &Bytes) -> Result<Decision, String> {
        let ask = decode::<Ask<M::Command, M::Query>>(asked, "the request")?;
        let place = StoreKey::entry(Space::Data, self.id.0, Slot::of(key).0, 0, key);
        let held = (cx.held)(&place).map_err(|error| error.to_string())?;
        let state = held.as_ref().map(|held| decode::<M>(held, STATE));
        let mut state = state.transpose()?.unwrap_or_default();
        let command = match ask {
            Ask::Write(command) => command,
            Ask::Read(query) | Ask::Stale(query) => {
                let answer = Answer::Custom(encode(&state.query(query))?);
                return Ok(Decision::Answer(answer, Bytes::new()));
            }
            Ask::Leader(()) | Ask::HandOver(_) => {
                return Err(format!(
                    "machine {} has no leader: any owner of a key takes commands",
                    self.name
                ));
            }
        };
        state.check(&command)?;
        let mut told = Cx::new(cx.node.as_str(), key, cx.wall_ms, (0, M::VERSION));
        let reply = state.apply(&mut told, command);
        // One that could go before can go since then.
        let gone_ms = held.as_ref().and_then(|held| gone_ms::<M>(held));
        let gone_ms = gone_ms.unwrap_or(cx.wall_ms);
        let value = stored(&state, Some(gone_ms))?;
        let answer = Answer::Custom(encode(&reply)?);
        let decision = match held.as_ref() == Some(&value) {
            true => Decision::Answer(answer, Bytes::new()),
            false => Decision::Write {
                key: place,
                value,
                answer,
                known: None,
            },
        };
        // A command that is rejected must not start its effects.
        check_sizes(&decision)?;
        if let Some(runtime) = &self.runtime {
            told.into_later()
                .into_iter()
                .for_each(|later| drop(runtime.spawn(later)));
        }
        Ok(decision)
    }
}

impl<M: Merging> Vnode for Hosted<M> {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, key: Bytes) -> Decision {
        let decided = match command {
            Command::Custom(asked) => self.ask(cx, &asked, &key),
            _ => Err("a machine has commands and queries".to_owned()),
        };
        decided.unwrap_or_else(reject)
    }

    fn merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Merged {
        self.try_merge(held, incoming).unwrap_or(Merged::Unchanged)
    }

    fn try_merge(&self, held: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        let Some(held) = held else {
            // Kept even if this program cannot decode it: the sender may delete its replica next.
            return Ok(Merged::Changed(incoming.clone()));
        };
        if held == incoming {
            return Ok(Merged::Unchanged);
        }
        let mut state = decode::<M>(held, STATE)?;
        state.merge(decode(incoming, STATE)?);
        let merged = stored(&state, gone_ms::<M>(held).max(gone_ms::<M>(incoming)))?;
        Ok(match merged == *held {
            true => Merged::Unchanged,
            false => Merged::Changed(merged),
        })
    }

    fn nature(&self, entry: &[u8]) -> Nature {
        let gone_ms = gone_ms::<M>(entry);
        Nature {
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

    /// The highest number that somebody has seen; 0 is nothing to remember.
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

    /// Lost without it: states that nobody needs fill the disks for ever, or one goes that is needed.
    #[test]
    fn a_state_that_can_go_says_since_when() {
        let vnode = Hosted::<Highest>::new("highest", ServiceId(200));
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
        let text = String::from_utf8([GONE, &[0; 8]].concat()).unwrap();
        let ends_so = encode(&Highest(3, text)).unwrap();
        assert_eq!(trace(&ends_so), None);
    }
}
