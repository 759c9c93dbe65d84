//! Detects the role transitions and the stop of a replica, for a state machine that observes them.

use crate::machine::lifecycle::{Callbacks, LifecycleEvent};
use crate::machine::{NewRole, ReplicaInfo, ReplicaStop, split_name};
use crate::replica::stop::Progress;
use crate::replica::{Replica, ReplicaContext};
use crate::task::TaskLength;

/// Whether a state machine observes a replica.
#[derive(Default)]
pub(crate) enum Observation {
    /// The replica is empty, or the ring does not list its group yet.
    #[default]
    Undecided,
    /// It has no such state machine, or has reported its stop.
    Off,
    On(Box<Observer>),
}

pub(crate) struct Observer {
    /// The qualified name of the state machine.
    name: String,
    callbacks: Callbacks,
    /// The last role reported.
    role: Option<NewRole>,
}

impl Replica {
    /// Reports a new role or the stop. Call it after each step of Raft.
    pub(crate) fn report_lifecycle(&mut self, env: &mut ReplicaContext<'_>) {
        if matches!(self.hosting.observation, Observation::Undecided) {
            self.hosting.observation = self.find_observer(env);
        }
        if !matches!(self.hosting.observation, Observation::On(_)) {
            return;
        } else if self.has_ended {
            let reason = match &self.progress {
                Progress::Stopped(stop) if !self.has_left => {
                    ReplicaStop::Failed(stop.reason.clone())
                }
                _ => ReplicaStop::Removed,
            };
            return self.report_stop(reason, env);
        }
        let role = match (self.leads(), self.group.seeks_or_has_leadership()) {
            (true, _) => NewRole::Leader,
            (false, true) => NewRole::Candidate,
            (false, false) => NewRole::Follower {
                leader: self.hosting.leader.clone(),
            },
        };
        if let Observation::On(observer) = &mut self.hosting.observation
            && observer.role.as_ref() != Some(&role)
        {
            observer.role = Some(role.clone());
            self.report(LifecycleEvent::Transition(role), env);
        }
    }

    /// Reports that the node is shutting down.
    pub(crate) fn report_shutdown(&mut self, env: &mut ReplicaContext<'_>) {
        self.report_lifecycle(env);
        self.report_stop(ReplicaStop::Shutdown, env);
    }

    fn report_stop(&mut self, reason: ReplicaStop, env: &mut ReplicaContext<'_>) {
        let running = self.state.running.as_ref();
        let single = running.and_then(|it| Some(it.one.as_ref()?.state.clone()));
        self.report(LifecycleEvent::Stop(reason, single), env);
        self.hosting.observation = Observation::Off;
    }

    fn find_observer(&self, env: &ReplicaContext<'_>) -> Observation {
        if !self.state.machines.has_observers() {
            return Observation::Off;
        } else if !self.holds() {
            return Observation::Undecided;
        }
        let Some(name) = self.machine_name(env) else {
            return match self.listing(env) {
                Some(_) => Observation::Off,
                None => Observation::Undecided,
            };
        };
        match self.state.machines.get(&name) {
            Some(machine) if machine.observes_replicas() => Observation::On(Box::new(Observer {
                callbacks: Callbacks::new(machine.clone()),
                name,
                role: None,
            })),
            _ => Observation::Off,
        }
    }

    fn report(&self, event: LifecycleEvent, env: &mut ReplicaContext<'_>) {
        let Observation::On(observer) = &self.hosting.observation else {
            return;
        };
        let (machine, keyspace) = split_name(&observer.name);
        // A replica learns its slots with its state.
        let listed = self.listing(env).filter(|_| self.state.applied.index == 0);
        let shard = &self.state.shard;
        let (first, end) = listed.map_or((shard.first, shard.end), |listed| listed.slots);
        let replica = ReplicaInfo {
            node: self.id.site.node.clone(),
            machine: machine.to_owned(),
            keyspace: keyspace.to_owned(),
            // The upper half of a group's number is that of its keyspace.
            shard: self.of.number as u32,
            slots: first..=end.saturating_sub(1),
            term: self.group.status().term,
        };
        if observer.callbacks.push(replica, event) {
            let callbacks = observer.callbacks.clone();
            let drain = move |_: crate::task::ShouldYield<'_>| callbacks.drain();
            self.spawn(TaskLength::Long, env, drain, |_, (), _| {});
        }
    }
}
