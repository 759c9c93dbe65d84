//! Turns the requests of Rust and HTTP clients into [`RaftCall`]s: looks up the keyspace, enforces
//! the size limits, and attaches the session, the deadline and the timer for the metrics.

use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::machine::MachineCall;
use rkv_groups::{EncodedRequest, Request};
use rkv_kv::{KvError, NodeCore};
use rkv_messages::machine_keys::KeysRequest;
use rkv_messages::request::{Remedy, Reply, STALE_GET};
use rkv_messages::session::WriteId;
use rkv_resp::Protocol;
use rkv_ring::Slot;
use rkv_ring::keyspace::{Keyspace, Rule, is_created_on_first_use};

use crate::access::internal_keyspaces;
use crate::clients::RequestTimeout;
use crate::raft::Strong;
use crate::raft::gateway::{Deadline, RaftCall};
use crate::raft::request_metrics::RequestTimer;
use crate::reply::{self, Rejection};

/// The terms of one client request.
pub(crate) struct Admission<'a> {
    pub(crate) node_core: &'a Arc<NodeCore>,
    /// `None` once the node has stopped its Raft groups.
    pub(crate) strong: Option<Arc<Strong>>,
    pub(crate) session: Option<WriteId>,
    pub(crate) timeout: RequestTimeout,
}

impl Admission<'_> {
    /// Admits a Redis command that `key` routes. An error in `args` is reported only if the
    /// keyspace and the key are valid.
    pub(crate) fn command<'k>(
        &self,
        keyspace: &'k str,
        key: &[u8],
        args: Result<Vec<Bytes>, Rejection>,
    ) -> Result<RaftCall<'k>, Rejection> {
        internal_keyspaces::check(keyspace)?;
        self.check_is_strong(keyspace)?;
        self.check_key(key)?;
        let args = args?;
        self.check_value(args.iter().map(Bytes::len).max().unwrap_or(0))?;
        self.strong()?;
        let timer = RequestTimer::start(self.node_core, &args);
        let request = match &args[..] {
            [name, key] if *name == STALE_GET => {
                self.check_stale_reads(keyspace)?;
                Request::of_stale_get(key.clone())
            }
            _ => single_command(args),
        };
        Ok(self.call(keyspace, request).timed(timer))
    }

    /// Admits a GET, SET or DEL of one key, in a keyspace that is known to use Raft.
    pub(crate) fn plain_value<'k>(
        &self,
        keyspace: &'k str,
        args: Vec<Bytes>,
    ) -> Result<RaftCall<'k>, Rejection> {
        internal_keyspaces::check(keyspace)?;
        self.strong()?;
        self.check_key(&args[1])?;
        self.check_value(args.get(2).map_or(0, Bytes::len))?;
        let timer = RequestTimer::start(self.node_core, &args);
        Ok(self.call(keyspace, single_command(args)).timed(timer))
    }

    /// Admits a call of a state machine, which took `encoded_bytes` in the client's request. An
    /// error in `call` is reported only if the sizes are valid.
    pub(crate) fn machine_call<'k>(
        &self,
        keyspace: &'k str,
        key: Bytes,
        encoded_bytes: usize,
        call: Result<MachineCall, Rejection>,
    ) -> Result<RaftCall<'k>, Rejection> {
        self.check_key(&key)?;
        self.check_value(encoded_bytes)?;
        let call = call?;
        if !matches!(
            call,
            MachineCall::Write(_)
                | MachineCall::Keys(KeysRequest::WriteAll { .. })
                | MachineCall::Leader
                | MachineCall::HandOver(_)
        ) && let Err(error) = self.node_core.role_gate().check_unmirrored_read(keyspace)
        {
            return Err(reply::from_kv_error(&error).into());
        }
        if matches!(call, MachineCall::Keys(_)) && !self.node_core.view().ring().format_2 {
            // An older leader would not know the request, nor an older replica its log entry.
            let text =
                "this call needs data format 2: upgrade all nodes, then run `rkv cluster upgrade`";
            return Err(reply::error(Remedy::Yours, "refused", "too_old", text).into());
        }
        if let Some(machine) = missing_machine(self.node_core, self.strong()?, keyspace) {
            return Err(reply::machine_runs_elsewhere(&machine).into());
        }
        if let MachineCall::Stale(_)
        | MachineCall::Keys(KeysRequest::ReadExisting { is_stale: true, .. }) = call
        {
            self.check_stale_reads(keyspace)?;
        }
        Ok(self.call(keyspace, call.of(keyspace, key)))
    }

    /// Returns the reply that names the presumed leader of `key`, or this node if there is none.
    pub(crate) fn leader_reply(&self, keyspace: &str, key: &[u8]) -> Reply {
        let slot = Slot::of(key);
        let leader = self
            .strong
            .as_ref()
            .and_then(|it| it.presumed_leader(keyspace, slot.0));
        let node = leader.unwrap_or_else(|| self.node_core.me().clone());
        reply::executed_by(node, self.node_core.view().ring().partition_of(slot))
    }

    /// Submits an admitted call, and passes its result through `encode` to `done`. A rejection or
    /// a failure goes to `done` directly.
    pub(crate) fn submit(
        &self,
        call: Result<RaftCall<'_>, Rejection>,
        encode: impl FnOnce(Bytes) -> (Reply, Bytes) + Send + 'static,
        done: impl FnOnce(Reply, Bytes) + Send + 'static,
    ) {
        let (call, strong) = match call.and_then(|call| Ok((call, self.strong()?))) {
            Ok(admitted) => admitted,
            Err(rejection) => return done(*rejection, Bytes::new()),
        };
        strong
            .gateway()
            .submit(call, move |result| match result.map(encode) {
                Ok((reply, body)) => done(reply, body),
                Err(failure) => done(reply::from_raft_failure(failure), Bytes::new()),
            });
    }

    fn call<'k>(&self, keyspace: &'k str, request: Request) -> RaftCall<'k> {
        let request = EncodedRequest::from(request).in_session(self.session);
        RaftCall::new(keyspace, request, Deadline::AtMs(self.timeout.end_ms))
    }

    fn strong(&self) -> Result<&Strong, Rejection> {
        self.strong
            .as_deref()
            .ok_or_else(|| reply::draining().into())
    }

    fn check_is_strong(&self, name: &str) -> Result<(), Rejection> {
        let view = self.node_core.view();
        let text = match view.ring().keyspaces.named(name).map(|(_, it)| it.rule) {
            Some(Rule::Strong) => return Ok(()),
            None if is_created_on_first_use(name) => return Ok(()),
            None => return Err(reply::from_kv_error(&KvError::Keyspace(name.to_owned())).into()),
            Some(Rule::Machine) => format!(
                "keyspace '{name}' holds a state machine; call it with `client.machine(\"{name}\")`"
            ),
            Some(_) => format!(
                "keyspace '{name}' is not a Raft keyspace; access it with \
                 `client.keyspace(\"{name}\")`"
            ),
        };
        Err(reply::usage("not_strong", text).into())
    }

    fn check_key(&self, key: &[u8]) -> Result<(), Rejection> {
        let result = self.node_core.bounds().check_key(key.len());
        result.map_err(|error| reply::from_kv_error(&error).into())
    }

    fn check_value(&self, length: usize) -> Result<(), Rejection> {
        let result = self.node_core.bounds().check_value(length);
        result.map_err(|error| reply::from_kv_error(&error).into())
    }

    fn check_stale_reads(&self, name: &str) -> Result<(), Rejection> {
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(name);
        if keyspace.is_none_or(|(_, it)| it.policy.takes_stale_reads()) {
            return Ok(());
        }
        let text = format!(
            "keyspace '{name}' takes no stale reads: `rkv keyspace set {name} stale_reads=true` allows them"
        );
        Err(reply::usage("no_stale_reads", text).into())
    }
}

/// Returns the request for one command, with a reply in RESP2.
pub(crate) fn single_command(args: Vec<Bytes>) -> Request {
    Request {
        protocol: Protocol::Resp2,
        commands: vec![args],
        waits_ms: None,
    }
}

/// Returns the machine of the keyspace `name` if this node lacks it and the keyspace has no group
/// yet. Only a node that runs the machine can bootstrap one.
fn missing_machine(node_core: &NodeCore, strong: &Strong, name: &str) -> Option<String> {
    let view = node_core.view();
    let keyspace = view.ring().keyspaces.named(name).map(|(_, it)| it);
    let keyspace = keyspace.filter(|keyspace| keyspace.rule == Rule::Machine);
    if keyspace.is_some_and(|keyspace| keyspace.group.is_some()) {
        return None;
    }
    let machine = keyspace.and_then(Keyspace::machine_name).unwrap_or(name);
    (!strong.has_machine(machine)).then(|| machine.to_owned())
}
