//! Detects the role transitions and the stop of a replica, for a state machine that observes them.

use super::{MachineHost, machine_name};
use crate::machine::lifecycle::{Callbacks, LifecycleEvent, NewRole, ReplicaInfo, ReplicaStop};
use crate::machine::split_name;
use crate::placement::number_of;
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::state::State;
use crate::task::TaskLength;

/// Whether a state machine observes a replica.
#[derive(Default)]
pub(super) enum Observation {
    /// The replica is empty, or the ring does not list its group yet.
    #[default]
    Undecided,
    /// It has no such state machine, or has reported its stop.
    Off,
    On(Box<Observer>),
}

pub(super) struct Observer {
    /// The qualified name of the state machine.
    name: String,
    callbacks: Callbacks,
    /// The last role reported.
    role: Option<NewRole>,
}

impl Observation {
    fn find(raft: &RaftNode, state: &State, env: &ReplicaContext<'_>) -> Observation {
        if !state.machines.has_observers() {
            return Observation::Off;
        } else if !raft.has_data() {
            return Observation::Undecided;
        }
        let Some(name) = machine_name(raft.group_id(), state, env) else {
            return match env.ring_group(raft.group_id()) {
                Some(_) => Observation::Off,
                None => Observation::Undecided,
            };
        };
        match state.machines.get(&name) {
            Some(machine) if machine.observes_replicas() => Observation::On(Box::new(Observer {
                callbacks: Callbacks::new(machine.clone()),
                name,
                role: None,
            })),
            _ => Observation::Off,
        }
    }
}

impl Observer {
    fn report(
        &self,
        event: LifecycleEvent,
        raft: &RaftNode,
        state: &State,
        env: &mut ReplicaContext<'_>,
    ) {
        let (machine, keyspace) = split_name(&self.name);
        // A replica learns its slots with its state.
        let group = env
            .ring_group(raft.group_id())
            .filter(|_| state.applied.index == 0);
        let (first, end) = group.map_or(state.shard.bounds(), |it| it.slots);
        let replica = ReplicaInfo {
            node: raft.node().clone(),
            machine: machine.to_owned(),
            keyspace: keyspace.to_owned(),
            shard: number_of(raft.group_id()),
            slots: first..=end.saturating_sub(1),
            term: raft.status().term,
        };
        if self.callbacks.push(replica, event) {
            let callbacks = self.callbacks.clone();
            env.spawn(TaskLength::Long, move |_| {
                callbacks.drain();
                TaskOutput::Nothing
            });
        }
    }
}

impl MachineHost {
    /// Reports a new role or the stop. Call it after each step of Raft.
    pub(in crate::replica) fn report_role(
        &mut self,
        leads: bool,
        raft: &RaftNode,
        state: &State,
        env: &mut ReplicaContext<'_>,
    ) {
        if matches!(self.observation, Observation::Undecided) {
            self.observation = Observation::find(raft, state, env);
        }
        let Observation::On(observer) = &mut self.observation else {
            return;
        };
        if raft.has_ended() {
            let stop = raft.stopped().filter(|_| !raft.has_left());
            let reason = stop.map_or(ReplicaStop::Removed, |it| {
                ReplicaStop::Failed(it.reason.clone())
            });
            return self.report_stop(reason, raft, state, env);
        }
        let role = match (leads, raft.seeks_or_has_leadership()) {
            (true, _) => NewRole::Leader,
            (false, true) => NewRole::Candidate,
            (false, false) => NewRole::Follower {
                leader: raft.leader_node().cloned(),
            },
        };
        if observer.role.as_ref() != Some(&role) {
            observer.role = Some(role.clone());
            observer.report(LifecycleEvent::Transition(role), raft, state, env);
        }
    }

    /// Reports the stop, after which nothing more is reported.
    pub(in crate::replica) fn report_stop(
        &mut self,
        reason: ReplicaStop,
        raft: &RaftNode,
        state: &State,
        env: &mut ReplicaContext<'_>,
    ) {
        if let Observation::On(observer) = &self.observation {
            let event = LifecycleEvent::Stop(reason, state.single_state());
            observer.report(event, raft, state, env);
        }
        self.observation = Observation::Off;
    }
}
