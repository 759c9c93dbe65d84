//! The extra steps of a connection while it has tracking enabled, or the node has a monitor or is
//! paused. Otherwise they cost a few checks of flags.

use bytes::Bytes;
use rkv_resp::{Name, Protocol, Reply, Spec, custom};

use super::Connection;
use super::transactions::is_queued;
use crate::clients::pause::is_paused_as_write;
use crate::quorum::prefetch::ParsedRequest;
use crate::raft::request::Observers;
use crate::scripting::runs_script;

/// A connection's view of CLIENT PAUSE.
#[derive(Debug, Default)]
pub(super) struct PauseState {
    /// The last epoch seen.
    epoch: u64,
    /// The number of requests that were started before then. `None` once they have completed.
    draining: Option<u64>,
    /// The next request is held back.
    pub(super) is_held: bool,
    /// The request that is being dispatched has passed a pause of writes.
    pub(super) has_passed: bool,
}

impl Connection {
    /// Returns whether requests must take the steps of this module.
    #[inline]
    pub(super) fn is_observed(&self) -> bool {
        let server = &self.admitted.server;
        self.session.tracking.is_some() || server.monitors.is_on() || server.pause.is_on()
    }

    /// Dispatches a request, unless it is paused. Returns whether it did.
    pub(super) fn dispatch_observed(&mut self, parsed: ParsedRequest) -> bool {
        let args = &parsed.request.args;
        let custom_specs = self.admitted.server.config.custom_commands.specs();
        let spec = custom::resolve(custom_specs, args).ok();
        let mut has_passed = false;
        if spec.is_some_and(|spec| self.is_paused(spec, args, &mut has_passed)) {
            self.ahead.put_back(parsed);
            self.pause.is_held = true;
            return false;
        }
        self.pause.has_passed = has_passed;
        self.dispatch(parsed);
        self.pause.has_passed = false;
        // As in Redis, CLIENT CACHING applies to the next transaction, or command other than CLIENT.
        let is_client_command = spec.is_some_and(|spec| spec.text.starts_with("client|"));
        let is_queuing = self
            .transaction
            .as_ref()
            .is_some_and(|it| !it.is_executing());
        if let Some(tracking) = &mut self.session.tracking {
            tracking.has_caching_flag &= is_client_command || is_queuing;
        }
        true
    }

    /// Returns whether a request has to wait. Sets `has_passed` if only writes have to, and it is
    /// none.
    fn is_paused(&self, spec: &Spec, args: &[Bytes], has_passed: &mut bool) -> bool {
        let server = &self.admitted.server;
        let writes = |spec: &Spec, args: &[Bytes]| {
            is_paused_as_write(spec) && !server.declares_no_writes(spec, args)
        };
        let is_write = || {
            *has_passed = match &self.transaction {
                Some(transaction) if spec.name == Name::EXEC => {
                    let mut commands = transaction.commands();
                    !commands.any(|(name, args)| writes(name.spec(), &args))
                }
                Some(_) => true,
                None => !writes(spec, args),
            };
            !*has_passed
        };
        server.pause.is_on()
            && self.session.is_authenticated()
            && spec.takes(args.len())
            && server.pause.holds(server.node_core.now_ms(), is_write)
    }

    /// Shows an admitted request to the monitors. Fails with the error reply if the state of the
    /// connection forbids it.
    pub(super) fn observe(&self, spec: &Spec, args: &[Bytes], is_raft: bool) -> Result<(), Reply> {
        let is_cached = self
            .session
            .tracking
            .as_ref()
            .is_some_and(|it| it.tracks_reads());
        if is_cached && !is_raft && spec.has_flag("readonly") && spec.keys.is_some() {
            return Err(Reply::error(
                "ERR reads on this keyspace cannot be tracked, because its replicas do not agree on an order of writes: use a Raft keyspace (SELECT 1) or CLIENT TRACKING OFF",
            ));
        }
        let uses_keys = spec.has_flag("readonly") || spec.has_flag("write") || runs_script(spec);
        if self.session.monitor.is_some() && uses_keys {
            return Err(Reply::error("ERR Replica can't interact with the keyspace"));
        }
        let monitors = &self.admitted.server.monitors;
        let transaction = self.transaction.as_ref();
        if monitors.is_on() && !(transaction.is_some() && is_queued(spec.name)) {
            let executed = transaction.filter(|_| spec.name == Name::EXEC);
            let commands = executed.into_iter().flat_map(|it| it.commands());
            let commands = commands.chain([(spec.name, args.to_vec())]);
            let visible = commands.filter(|(name, _)| !name.spec().has_flag("admin"));
            monitors.show(&self.admitted.client, visible.map(|(_, args)| args));
        }
        Ok(())
    }

    /// Returns whether a command for a Raft keyspace must not be added to a batch.
    pub(super) fn needs_own_request(&self, spec: &Spec) -> bool {
        self.session.tracking.is_some()
            || self.admitted.server.monitors.is_on() && runs_script(spec)
    }

    /// Returns the observers of the next request to a Raft keyspace.
    pub(super) fn observers(&self) -> Observers {
        let server = &self.admitted.server;
        let tracking = self.session.tracking.as_ref();
        let is_traced = server.monitors.is_on() && server.cluster.all_support_client_control();
        Observers {
            tracking: tracking.map(|it| (it.id, it.tracks_reads())),
            monitored_database: is_traced.then(|| self.admitted.client.info.lock().database),
        }
    }

    /// Returns the number of replies that must be written before any push message, because they
    /// end with the elements of the reply to EXEC.
    fn first_push_position(&self) -> u64 {
        match self
            .transaction
            .as_ref()
            .is_some_and(|it| it.is_executing())
        {
            true => u64::MAX,
            false => self.exec_end,
        }
    }

    /// Moves ready replies to the output, with the invalidations that belong between them.
    #[inline]
    pub(super) fn settle(&mut self) {
        if self.session.tracking.is_none() {
            return self.pipeline.settle(&mut self.output, |_, _| ());
        }
        let (protocol, first) = (self.session.protocol(), self.first_push_position());
        let max_bytes = || self.admitted.server.read_ahead_bytes();
        if let Some(tracking) = &mut self.session.tracking {
            self.pipeline.settle(&mut self.output, |written, output| {
                if written >= first {
                    tracking.deliver(written, protocol, output, max_bytes);
                }
            });
        }
    }

    fn can_deliver_mailbox(&self) -> bool {
        let may_interleave =
            || self.session.protocol() == Protocol::Resp3 && self.session.monitor.is_none();
        self.admitted.client.mailbox.has_messages()
            && (self.pipeline.is_empty() || may_interleave())
            && self.pipeline.written() >= self.first_push_position()
            && self.output.len() < self.admitted.server.read_ahead_bytes()
    }

    pub(super) fn deliver_mailbox(&mut self) {
        if self.can_deliver_mailbox() {
            for chunk in self.admitted.client.take_mailbox() {
                self.output
                    .push(&Reply::Written(chunk), self.session.protocol());
            }
        }
    }

    /// Returns whether another connection or the node has left work for the next turn.
    pub(super) fn has_notices(&self) -> bool {
        let (tracking, written) = (self.session.tracking.as_ref(), self.pipeline.written());
        let max_bytes = || self.admitted.server.read_ahead_bytes();
        self.can_deliver_mailbox()
            || self.has_stale_user()
            || self.admitted.client.has_unblock()
            || self.admitted.server.pause.epoch() != self.pause.epoch
            || tracking.is_some_and(|it| {
                written >= self.first_push_position()
                    && it.can_deliver(written, &self.output, max_bytes)
            })
    }

    /// Handles those notices that precede the requests of a turn.
    #[inline]
    pub(super) fn take_notices(&mut self) {
        let server = &self.admitted.server;
        let epoch = server.pause.epoch();
        if epoch != self.pause.epoch {
            (self.pause.epoch, self.pause.draining) = (epoch, Some(self.pipeline.started()));
        }
        self.pause.is_held = false;
        if let Some(unblock) = self.admitted.client.take_unblock() {
            self.pipeline.unblock(unblock);
        }
        if self.session.tracking.is_some() {
            server.tracking.catch_up();
        }
    }

    /// Tells CLIENT PAUSE once the requests from before the pause have completed.
    #[inline]
    pub(super) fn report_drained(&mut self) {
        let Some(started) = self.pause.draining else {
            return;
        };
        // A blocked command can do nothing until another client writes.
        let done = self.pipeline.written() + u64::from(self.pipeline.is_blocked());
        if done >= started.max(self.first_push_position()) {
            self.pause.draining = None;
            self.admitted.client.set_drained(self.pause.epoch);
        }
    }

    /// Makes CLIENT PAUSE wait for this connection, which is about to serve requests.
    pub(super) fn join_pause(&mut self) {
        self.admitted.client.set_drained(0);
        self.pause.draining = Some(self.pipeline.started());
    }
}
