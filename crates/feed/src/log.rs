//! One node's handle of a log, with the last state that it has read.

use std::sync::Arc;

use parking_lot::Mutex;
use rkv_changes::quorum::{self, Action, Append, Appended, LogState};
use rkv_changes::{Error, Transport};
use rkv_kv::NodeCore;
use rkv_ring::{ClusterId, Ring};

use crate::layout::Layout;
use crate::peers::Peers;
use crate::{Fault, LogLimits};

/// The log of one quorum keyspace.
pub(crate) struct Log {
    cluster: ClusterId,
    pub(crate) keyspace: u32,
    /// The number and the name of the log's own keyspace.
    pub(crate) number: u32,
    pub(crate) name: String,
    pub(crate) transport: Arc<dyn Transport>,
    /// The state, and the start of its read.
    cached_state: Mutex<Option<(LogState, u64)>>,
    /// Orders the reads, so that `cached_state` never returns to an earlier state.
    reading: futures::lock::Mutex<()>,
}

impl Log {
    /// Returns `None` unless the keyspace is logged.
    pub(crate) fn open(peers: &Peers, ring: &Ring, keyspace: u32) -> Option<Log> {
        let (number, log) = ring.keyspaces.log_of(keyspace)?;
        Some(Log {
            cluster: ring.cluster,
            keyspace,
            number,
            name: log.name.clone(),
            transport: peers.env.transport(&log.name),
            cached_state: Mutex::default(),
            reading: futures::lock::Mutex::default(),
        })
    }

    pub(crate) fn is_in(&self, ring: &Ring) -> bool {
        let definition = ring.keyspaces.0.get(&self.number);
        ring.cluster == self.cluster
            && definition.is_some_and(|it| !it.dropped && it.name == self.name)
    }

    /// Returns the layout of the logged keyspace. Fails if this is no longer its log.
    pub(crate) fn layout(&self, node: &NodeCore) -> Result<Layout, Error> {
        let layout = Layout::of(node, self.keyspace).ok();
        layout
            .filter(|it| self.is_in(it.view.ring()))
            .ok_or(Error::Disabled)
    }

    /// Returns a state whose read began less than `max_age_ms` before this call, or after it.
    pub(crate) async fn state(&self, node: &NodeCore, max_age_ms: u64) -> Result<LogState, Error> {
        let called_ms = node.now_ms();
        let recent = || {
            (self.cached_state.lock().clone())
                .filter(|it| it.1.saturating_add(max_age_ms) > called_ms)
        };
        if let Some((state, _)) = recent() {
            return Ok(state);
        }
        let _reading = self.reading.lock().await;
        if let Some((state, _)) = recent() {
            return Ok(state);
        }
        let started_ms = node.now_ms();
        let state = quorum::state(&*self.transport).await?;
        *self.cached_state.lock() = Some((state.clone(), started_ms));
        Ok(state)
    }

    /// Appends with the ring's flush watermark, which covers every entry that was read before.
    pub(crate) async fn append(&self, node: &NodeCore, action: Action) -> Result<Appended, Error> {
        let floor = self.layout(node)?.floor;
        let appended = quorum::append(&*self.transport, &Append { floor, action }).await?;
        if !appended.is_accepted {
            self.state(node, 0).await?;
        }
        Ok(appended)
    }

    /// Returns what the last known state permits.
    pub(crate) fn limits(&self, peers: &Peers, ring: &Ring, fault: Fault) -> LogLimits {
        let (state, _) = self.cached_state.lock().clone().unwrap_or_default();
        let exported_ms = match ring.change_log.quorum.pairing {
            Some(_) => state.complete_ms.min(state.horizon_ms),
            None => state.complete_ms,
        };
        LogLimits {
            exported_ms: exported_ms.saturating_sub(peers.max_request_age_ms()),
            horizon_ms: match (fault.active(), ring.is_read_only()) {
                (Fault::NoStandbyHorizon, true) | (Fault::NoPrimaryHorizon, false) => u64::MAX,
                _ => state.horizon_ms,
            },
        }
    }
}
