//! Reports requests to Raft keyspaces to client-side caching and to monitors.
//!
//! Reads are registered before they are sent. The calls of scripts are known only from the reply.
//! While a node has tracking clients, it holds back the reply to a write until their invalidations
//! are queued, so that no client of the node can learn of the write first.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::tracking::ClientId;
use rkv_groups::{EncodedRequest, Failure, ScriptTrace, keys_of, slot_of};
use rkv_resp::table;
use rkv_server::raft::{Deadline, RaftCall};
use rkv_server::task;

use super::request::StrongRequest;
use crate::replies::inbox::{Inbox, ReplyHandle};
use crate::scripting::runs_script;
use crate::server::Server;

/// What remains to be done when the result of a request arrives.
#[derive(Default)]
pub(crate) struct Observation {
    /// The number of commands, if a trace command follows them.
    traced_commands: Option<usize>,
    /// The tracking client and its last reply that depends on a script.
    script_reader: Option<(ClientId, u64)>,
    monitored_database: Option<usize>,
    origin: Option<ClientId>,
    /// The slots of its keys. Empty if it may concern any shard.
    slots: Vec<u16>,
    /// That of the connection which is charged for a local read.
    inbox: Option<Arc<Inbox>>,
}

/// Returns the keys that a client may cache the reply to this command under.
fn keys_read(args: &[Bytes]) -> Vec<&Bytes> {
    match table::resolve(args) {
        Ok(spec) if spec.has_flag("readonly") && !runs_script(spec) => {
            keys_of(args).unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

impl Observation {
    /// Returns an observation that only charges local reads to the connection of `handle`.
    pub(crate) fn charging(handle: &ReplyHandle) -> Observation {
        Observation {
            inbox: Some(handle.inbox().clone()),
            ..Observation::default()
        }
    }

    /// Call this before `all`, requests of one client to one shard, are sent together.
    #[inline]
    pub(crate) fn begin(server: &Arc<Server>, all: &[(ReplyHandle, StrongRequest)]) -> Observation {
        let first = all.first().map(|(handle, _)| Observation::charging(handle));
        let mut observation = first.unwrap_or_default();
        if server.tracking.has_clients() || server.monitors.is_on() {
            observation.register(server, all);
        }
        observation
    }

    fn register(&mut self, server: &Arc<Server>, all: &[(ReplyHandle, StrongRequest)]) {
        let Some(keyspace) = all.first().map(|(_, request)| &request.keyspace) else {
            return;
        };
        if server.cluster.has_shards(keyspace) {
            let slots = all.iter().map(|(_, request)| slot_of(&request.commands));
            self.slots = slots.collect::<Option<_>>().unwrap_or_default();
        }
        let (mut reads, mut first_write) = (Vec::new(), None);
        for (handle, request) in all {
            let specs = || request.commands.iter().flat_map(|it| table::resolve(it));
            // A resolved FCALL is an internal command, which the table does not have.
            let has_flags = |args: &Vec<Bytes>| rkv_groups::script_flags(args).is_some();
            let has_script = specs().any(runs_script) || request.commands.iter().any(has_flags);
            if has_script && request.observers.monitored_database.is_some() {
                self.monitored_database = request.observers.monitored_database;
            }
            let Some((id, may_cache)) = request.observers.tracking else {
                continue;
            };
            let reply = (id, handle.position());
            if has_script || specs().any(|spec| spec.has_flag("write")) {
                first_write.get_or_insert(reply);
            }
            if may_cache {
                let keys = Vec::from_iter(request.commands.iter().flat_map(|it| keys_read(it)));
                reads.extend((!keys.is_empty()).then_some((reply, keys)));
                self.script_reader = has_script.then_some(reply).or(self.script_reader);
            }
        }
        if self.script_reader.is_some() || self.monitored_database.is_some() {
            self.traced_commands = Some(all.iter().map(|(_, it)| it.commands.len()).sum());
        }
        self.origin = first_write.map(|(id, _)| id);
        if first_write.is_none() && reads.is_empty() {
            return;
        }
        server.tracking.track(|tracker, now, effects| {
            first_write.into_iter().for_each(|it| tracker.write(it));
            for (reply, keys) in reads {
                tracker.read(now, reply, keyspace, keys, effects);
            }
            if let Some(reply) = self.script_reader {
                tracker.begin_script(now, reply, keyspace, effects);
            }
        });
    }

    /// Returns the command to append to the request, if it needs one.
    pub(crate) fn trace_command(&self) -> Option<Vec<Bytes>> {
        let includes_writes = self.monitored_database.is_some();
        self.traced_commands
            .map(|_| ScriptTrace::command(includes_writes))
    }

    /// Sends the request, and calls `done` with its result once that may be passed to the client.
    /// Returns its ID unless it is a local read.
    #[inline]
    pub(crate) fn submit(
        self,
        server: &Arc<Server>,
        (keyspace, until_ms): (&Arc<str>, u64),
        mut request: EncodedRequest,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> Option<rkv_groups::RequestId> {
        let gateway = server.config.strong.as_ref()?.gateway();
        let call =
            |request: EncodedRequest| RaftCall::new(keyspace, request, Deadline::AtMs(until_ms));
        let holds_reply = request.is_write() && server.tracking.has_clients();
        if !holds_reply && self.traced_commands.is_none() {
            if server.tracking.has_clients() {
                return Some(gateway.submit(call(request), done));
            }
            let inbox = self.inbox;
            let record_cost = move |steps| inbox.iter().for_each(|it| it.add_read_steps(steps));
            return gateway.read_or_submit(call(request), record_cost, done);
        }
        if let Some(origin) = self.origin.filter(|_| request.is_write()) {
            request = request.with_origin(origin);
        }
        let (server, name) = (server.clone(), keyspace.clone());
        let id = gateway.submit(call(request), move |mut result| {
            // This is the thread of the Raft groups, which must not wait for the tracker.
            task::spawn_on(&server.cluster.runtime.clone(), async move {
                self.report_trace(&server, &name, &mut result);
                if !holds_reply || result.is_err() {
                    return done(result);
                }
                server.tracking.track_and_wait(
                    |tracker, now, effects| tracker.sync(now, &name, &self.slots, effects),
                    move || done(result),
                );
            });
        });
        Some(id)
    }

    /// Removes the trace from the result, and passes it to its observers.
    fn report_trace(
        &self,
        server: &Arc<Server>,
        keyspace: &Arc<str>,
        result: &mut Result<Bytes, Failure>,
    ) {
        let Some(commands) = self.traced_commands else {
            return;
        };
        let trace = result.as_mut().ok();
        let trace = trace.map(|replies| ScriptTrace::take(replies, commands));
        if let Some((database, trace)) = self.monitored_database.zip(trace.as_ref()) {
            server.monitors.show_script(database, trace);
        }
        if let Some(reply) = self.script_reader {
            let keys = match &trace {
                None => Some(BTreeSet::new()),
                Some(trace) => {
                    let keys = trace.calls.iter().flat_map(|args| keys_read(args));
                    trace.is_complete.then(|| keys.cloned().collect())
                }
            };
            server
                .tracking
                .track(|it, now, effects| it.end_script(now, reply, keyspace, keys, effects));
        }
    }
}
