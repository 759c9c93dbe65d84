//! Runs a machine that has a leader: converts between its types and the bytes that groups carry.

use std::marker::PhantomData;
use std::sync::Arc;

use rkv_client::machine::{Cx, Role};
use rkv_client::{Machine, Policy};
use rkv_groups::machine::{self, Applied, Context as Told, State};
use rkv_ring::keyspace::Settings;
use rkv_server::{Unnumbered, led};

use crate::codec::{decode, encode};
use crate::isolated::reject;
use crate::{
    Bytes, Command, Context, Decision, Merged, NodeName, Partition, Service, ServiceId, Vnode,
};

/// A machine of a program.
pub(crate) struct Led<M> {
    /// None: there is one state for all.
    policy: Option<Policy>,
    machine: PhantomData<fn() -> M>,
}

impl<M> Led<M> {
    pub(crate) fn new(policy: Option<Policy>) -> Led<M> {
        Led {
            policy,
            machine: PhantomData,
        }
    }
}

/// A state, or a key's.
struct Held<M>(M);

const COMMAND: &str = "the command";

impl<M: Machine> machine::Machine for Led<M> {
    fn version(&self) -> u32 {
        M::VERSION
    }

    fn is_one(&self) -> bool {
        self.policy.is_none()
    }

    fn policy(&self) -> Settings {
        let policy = self.policy.as_ref();
        policy.map(Policy::settings).unwrap_or_default()
    }

    fn state(&self, written: Option<&[u8]>) -> Result<Box<dyn State>, String> {
        let state = written.map(|written| decode::<M>(written, "its saved state"));
        Ok(Box::new(Held(state.transpose()?.unwrap_or_default())))
    }

    fn decode_command(&self, command: &[u8]) -> Result<u32, String> {
        Ok(M::min_version(&decode(command, COMMAND)?))
    }
}

impl<M: Machine> State for Held<M> {
    fn check(&self, command: &[u8]) -> Result<(), String> {
        self.0.check(&decode(command, COMMAND)?)
    }

    fn apply(&mut self, told: Told<'_>, command: &[u8]) -> Result<Applied, String> {
        let command = decode(command, COMMAND)?;
        let mut cx = Cx::new(
            told.node,
            told.key,
            told.unix_ms,
            (told.index, told.version),
        );
        let reply = self.0.apply(&mut cx, command);
        Ok(Applied {
            reply: encode(&reply)?,
            later: cx.into_later(),
        })
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, String> {
        encode(&self.0.query(decode(query, "the query")?))
    }

    fn is_gone(&self) -> bool {
        self.0.is_gone()
    }

    fn written(&self) -> Result<Bytes, String> {
        encode(&self.0)
    }

    fn on_role(&self, role: &machine::Role) {
        self.0.on_role(match role {
            machine::Role::Leader => Role::Leader,
            machine::Role::Follower { leader } => Role::Follower {
                leader: leader.clone(),
            },
        });
    }

    fn on_members(&self, members: &[NodeName]) {
        self.0.on_members(members);
    }
}

/// Tells the other members that this program has a machine. It has no entries, and nobody calls it.
#[derive(Clone, Copy)]
pub(crate) struct Known {
    name: &'static str,
    id: ServiceId,
}

impl Known {
    /// Once for each machine of a program.
    pub(crate) fn unnumbered(name: &str) -> Unnumbered {
        let name: &'static str = String::leak(led(name));
        Unnumbered {
            name,
            has_entries: false,
            build: Arc::new(move |id| Arc::new(Known { name, id })),
        }
    }
}

impl Service for Known {
    fn id(&self) -> ServiceId {
        self.id
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(*self)
    }

    fn has_entries(&self) -> bool {
        false
    }
}

impl Vnode for Known {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        reject(format!(
            "{} has a leader, who takes its commands",
            self.name
        ))
    }

    fn merge(&self, _: Option<&Bytes>, _: &Bytes) -> Merged {
        Merged::Unchanged
    }
}
