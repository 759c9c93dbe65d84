//! Reads and writes the [records](rkv_records) of a keyspace for export and import.
//!
//! [`eventual`] and [`strong`] handle the two kinds of keyspace; [`keyspace`] selects between them.
//! [`user_state`] handles machines and services. [`snapshot`] reads Raft keyspaces at one point in
//! time. [`admission`] limits concurrent requests. [`piece`] and [`error`] have their shared types.

pub(crate) mod admission;
pub(crate) mod error;
mod eventual;
pub(crate) mod keyspace;
mod piece;
pub(crate) mod snapshot;
mod strong;
pub(crate) mod user_state;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::Http;
use error::RecordError;
use keyspace::Keyspace;
use user_state::UserState;

/// The subject of an export or an import.
pub(crate) enum Dataset {
    Keyspace(Keyspace),
    UserState(UserState),
}

impl Dataset {
    /// Looks up a keyspace, a machine or a service. See [`UserState::named`].
    pub(crate) fn named(
        http: &Http,
        name: &str,
        machine: Option<&str>,
    ) -> Result<Dataset, RecordError> {
        let (node_core, groups) = (&http.node_core, http.parts.strong.as_ref());
        match UserState::named(node_core, groups, name, machine)? {
            Some(state) => Ok(Dataset::UserState(state)),
            None => Keyspace::named(node_core, groups, name).map(Dataset::Keyspace),
        }
    }

    /// See [`Keyspace::export`].
    pub(crate) async fn export(
        &self,
        from: u64,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<(), RecordError> {
        match self {
            Dataset::Keyspace(keyspace) => keyspace.export(from, to).await,
            Dataset::UserState(state) => state.export(from, to).await,
        }
    }
}
