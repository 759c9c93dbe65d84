//! Reads and replaces the states of a Raft-backed machine, through its shard leaders.

use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::machine::backup;
use rkv_groups::{Failure, Request};
use rkv_kv::{Done, NodeCore};
use rkv_records::MAX_STATE_BYTES;
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::{DEFAULT_NAME, STRONG_NAME, Settings};
use rkv_server::raft::{Deadline, RaftCall};
use rkv_server::{Strong as Groups, custom_names};

use super::{Cursor, Page, missing};
use crate::records::error::{RecordError, await_callback};

/// Timeout of one request. Serializing or decoding a large state takes seconds.
const TIMEOUT_MS: u64 = 30_000;

pub(crate) struct RaftMachine {
    node_core: Arc<NodeCore>,
    groups: Arc<Groups>,
    /// The keyspace.
    name: String,
    machine: String,
}

impl RaftMachine {
    /// Looks up the keyspace `name`, which must belong to `machine` if that is set. Fails while a
    /// member may not support the requests.
    pub(super) fn new(
        node_core: &Arc<NodeCore>,
        groups: Arc<Groups>,
        name: &str,
        machine: Option<&str>,
    ) -> Result<RaftMachine, RecordError> {
        if !node_core.view().ring().format_2 {
            return Err(RecordError::Refused(format!(
                "exporting or importing machine {name} needs data format 2: run `rkv cluster upgrade`"
            )));
        }
        let view = node_core.view();
        let (machines, services) = custom_names(&view);
        let is_taken = [DEFAULT_NAME, STRONG_NAME].contains(&name)
            || rkv_messages::request::is_reserved_service(name)
            || machines.iter().chain(&services).any(|it| it == name);
        let machine = match view.ring().keyspaces.named(name) {
            Some((_, keyspace)) => keyspace
                .machine_name()
                .filter(|it| machine.is_none_or(|m| m == *it)),
            None => Some(machine.unwrap_or(name)).filter(|it| *it == name || !is_taken),
        };
        let other = || RecordError::Refused(format!("the name {name} belongs to other data"));
        Ok(RaftMachine {
            machine: machine.ok_or_else(other)?.to_owned(),
            node_core: node_core.clone(),
            groups,
            name: name.to_owned(),
        })
    }

    /// Returns the change that creates the keyspace, unless it exists or its first request does.
    pub(crate) fn registration(&self) -> Result<Option<KeyspaceChange>, RecordError> {
        let view = self.node_core.view();
        if self.name == self.machine || view.ring().keyspaces.named(&self.name).is_some() {
            return Ok(None);
        }
        let machine = self.groups.machine(&self.machine);
        Ok(Some(KeyspaceChange::Register {
            name: self.name.clone(),
            machine: self.machine.clone(),
            has_keys: !machine.ok_or_else(|| missing(&self.machine))?.is_one(),
            settings: Settings::default(),
        }))
    }

    async fn execute(&self, request: Request) -> Result<Bytes, RecordError> {
        let call = RaftCall::new(&self.name, request, Deadline::AfterMs(TIMEOUT_MS));
        let start = |done: Done<Result<Bytes, Failure>>| {
            self.groups.gateway().submit(call, done);
        };
        Ok(await_callback(start).await??)
    }

    pub(super) async fn page(&self, from: Cursor) -> Result<Page, RecordError> {
        let from = match from {
            Cursor::Slot(slot) => backup::Cursor::at_slot(slot),
            Cursor::Machine(cursor) => cursor,
            Cursor::Service(_) => unreachable!("the cursor belongs to this machine"),
        };
        // A request would create the keyspace.
        let is_used = self
            .node_core
            .view()
            .ring()
            .keyspaces
            .named(&self.name)
            .is_some();
        let page = match is_used {
            true => backup::Page::decode(self.execute(backup::export(&self.name, from)).await?),
            false => Some(backup::Page::default()),
        };
        let corrupt = || RecordError::Refused("the leader sent a corrupt page".to_owned());
        let backup::Page { states, next } = page.ok_or_else(corrupt)?;
        let next = next.map(|next| (Cursor::Machine(next.clone()), next.slot()));
        Ok(Page { states, next })
    }

    pub(super) fn check(&self, key: &[u8], state: &[u8]) -> Result<(), RecordError> {
        let (name, bounds) = (&self.machine, self.node_core.bounds());
        let machine = self.groups.machine(name).ok_or_else(|| missing(name))?;
        bounds.check_key(key.len())?;
        if state.len() > MAX_STATE_BYTES {
            let bytes = state.len();
            let text = format!("the state has {bytes} bytes; the maximum is {MAX_STATE_BYTES}");
            return Err(RecordError::Refused(text));
        }
        let decoded = backup::decode(&*machine, key, state).map(drop);
        decoded.map_err(|problem| RecordError::Refused(format!("machine {name} {problem}")))
    }

    pub(super) async fn write(&self, key: Bytes, state: Bytes) -> Result<(), RecordError> {
        let reply = self
            .execute(backup::restore(&self.name, key, state))
            .await?;
        backup::restored(&reply).map_err(RecordError::Refused)
    }
}
