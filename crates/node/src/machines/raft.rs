//! Adapts a typed [`Machine`] to the byte-oriented state machine interface of the Raft groups.

use std::any::Any;
use std::sync::Arc;

use rkv_client::machine::{Cx, Role};
use rkv_client::{Machine, Policy};
use rkv_groups::machine::{
    self, Applied, Context as ApplyContext, NewRole, QueryContext, ReplicaInfo, ReplicaStop,
    SideEffect, State,
};
use rkv_ring::keyspace::Settings;
use rkv_server::{Unnumbered, led};

use crate::machines::codec::{decode, encode};
use crate::machines::hooks::InitArg;
use crate::machines::isolated::reject;
use crate::{
    Bytes, Command, Context, Decision, Merged, NodeName, Partition, Service, ServiceId, Vnode,
};

/// A user-defined state machine that is replicated with Raft.
pub(crate) struct RaftMachine<M> {
    /// The sharding policy, or `None` for a single-instance state machine.
    policy: Option<Policy>,
    init: InitArg<M>,
}

impl<M> RaftMachine<M> {
    pub(crate) fn new(policy: Option<Policy>, init: InitArg<M>) -> RaftMachine<M> {
        RaftMachine { policy, init }
    }
}

/// One instance: the single state, or the state of one key.
struct Instance<M>(M, InitArg<M>);

/// Returns the typed context of a command.
fn typed<'a, M: Machine>(context: ApplyContext<'a>, init: &'a InitArg<M>) -> Cx<'a> {
    let position = (context.index, context.version);
    let cx = Cx::new(context.node, context.key, context.unix_ms, position);
    cx.of_instance(context.keyspace, context.exists, init.as_any())
}

const COMMAND: &str = "the command";

impl<M: Machine> machine::Machine for RaftMachine<M> {
    fn version(&self) -> u32 {
        M::VERSION
    }

    fn is_one(&self) -> bool {
        self.policy.is_none()
    }

    fn has_digests(&self) -> bool {
        true
    }

    fn policy(&self) -> Settings {
        let policy = self.policy.as_ref();
        policy.map(Policy::settings).unwrap_or_default()
    }

    fn state(&self, written: Option<&[u8]>) -> Result<Box<dyn State>, String> {
        let state = written.map(|written| decode::<M>(written, "its saved state"));
        let state = state.unwrap_or_else(|| Ok(self.init.initial_state()))?;
        Ok(Box::new(Instance(state, self.init.clone())))
    }

    fn decode_command(&self, command: &[u8]) -> Result<u32, String> {
        Ok(M::min_version(&decode(command, COMMAND)?))
    }

    fn observes_replicas(&self) -> bool {
        self.init.hooks().is_some()
    }

    fn on_transition(&self, replica: &ReplicaInfo, role: &NewRole) {
        if let Some(hooks) = self.init.hooks() {
            hooks.on_transition(replica, role);
        }
    }

    fn on_stop(&self, replica: &ReplicaInfo, reason: &ReplicaStop, state: Option<&dyn State>) {
        let instance = state.and_then(|it| (it as &dyn Any).downcast_ref::<Instance<M>>());
        if let Some(hooks) = self.init.hooks() {
            hooks.on_stop(replica, reason, instance.map(|instance| &instance.0));
        }
    }
}

impl<M: Machine> State for Instance<M> {
    fn check(&self, command: &[u8]) -> Result<(), String> {
        self.0.check(&decode(command, COMMAND)?)
    }

    fn apply(&mut self, context: ApplyContext<'_>, command: &[u8]) -> Result<Applied, String> {
        let command = decode(command, COMMAND)?;
        let mut cx = typed(context, &self.1);
        let reply = self.0.apply(&mut cx, command);
        let (load, deletes_key) = cx.requested();
        Ok(Applied {
            reply: encode(&reply)?,
            later: cx.into_later(),
            load,
            deletes_key,
        })
    }

    fn apply_members(
        &mut self,
        context: ApplyContext<'_>,
        members: &[NodeName],
    ) -> Vec<SideEffect> {
        let mut cx = typed(context, &self.1);
        self.0.apply_members(&mut cx, members);
        cx.into_later()
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, String> {
        encode(&self.0.query(decode(query, "the query")?))
    }

    fn query_in(&self, cx: QueryContext<'_>, query: &[u8]) -> Result<(Bytes, u32), String> {
        let (result, load) = self.1.query(&self.0, cx, || decode(query, "the query"))?;
        Ok((encode(&result)?, load))
    }

    fn reported_size(&self) -> Option<u64> {
        self.0.reported_size()
    }

    fn is_gone(&self) -> bool {
        self.0.is_gone()
    }

    fn written(&self) -> Result<Bytes, String> {
        encode(&self.0)
    }

    fn digest(&self, schema: &mut rkv_groups::machine::digest::Schema) -> Result<u64, String> {
        rkv_groups::machine::digest::hash(&self.0, schema)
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

/// A placeholder service that advertises a state machine to the other members. It stores no entries
/// and receives no calls.
#[derive(Clone, Copy)]
pub(crate) struct Advertisement {
    name: &'static str,
    id: ServiceId,
}

impl Advertisement {
    /// Call once per state machine: the name is leaked.
    pub(crate) fn unnumbered(name: &str) -> Unnumbered {
        let name: &'static str = String::leak(led(name));
        Unnumbered {
            name,
            has_entries: false,
            build: Arc::new(move |id| Arc::new(Advertisement { name, id })),
        }
    }
}

impl Service for Advertisement {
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

impl Vnode for Advertisement {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        reject(format!(
            "{} is replicated with Raft; only its leader accepts commands",
            self.name
        ))
    }

    fn merge(&self, _: Option<&Bytes>, _: &Bytes) -> Merged {
        Merged::Unchanged
    }
}
