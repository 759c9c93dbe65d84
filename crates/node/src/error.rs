//! The errors of an embedded node.

use std::io;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;

use rkv_ring::{AdminError, NodeName};
use rkv_server::data_dir::files::FileError;
use rkv_server::data_dir::identity::IdentityError;
use rkv_server::gossip::GossipError;
use rkv_server::{CloneDetected, InvalidProgram, OtherCluster};
use rkv_storage::OpenError;
use tokio::task::JoinError;

/// The reason why a node failed to start, stopped on its own, or rejected an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configuration is invalid. There is one message for each error. Nothing has changed.
    #[error("{}", .0.join("\n"))]
    Config(Vec<String>),
    /// A service, state machine or storage backend has an invalid name, number or policy, or a
    /// command has an invalid declaration. Nothing has changed.
    #[error("{0}")]
    Program(String),
    /// An address cannot be bound. Nothing has changed.
    #[error(
        "cannot listen on {key} = {address}; is it in use? Set {key} to a free address: {cause}"
    )]
    #[non_exhaustive]
    Listen {
        /// The configuration key, such as `listen.peer`.
        key: &'static str,
        /// Its value.
        address: String,
        /// [`io::ErrorKind::AddrInUse`] if the port is in use.
        kind: io::ErrorKind,
        /// The operating system's message.
        cause: String,
        /// The error that `source()` returns.
        #[doc(hidden)]
        source: SharedIoError,
    },
    /// Another node, in this or another process, runs on this data directory. Nothing has changed.
    #[error("{}", IdentityError::InUse(.0.clone()))]
    DataDirLocked(PathBuf),
    /// The data directory is inaccessible or damaged, or belongs to another node.
    #[error("{0}")]
    DataDir(String),
    /// The storage engine failed to open, or another backend wrote the data directory.
    #[error("{0}")]
    Storage(String),
    /// The data directory is a copy of that of a running node.
    #[error("{0}")]
    Duplicate(String),
    /// The cluster has replaced the incarnation of this node, and its data is too old to merge.
    #[error(
        "this data directory is older than the membership of {0} in its cluster, so its data is \
         out of date: move the directory away, start on an empty one, and `rkv cluster join` \
         under the same name"
    )]
    Superseded(NodeName),
    /// The disk has not responded for a minute, and the node has stopped.
    ///
    /// Threads of the runtime's blocking pool may still be blocked on it. Dropping the runtime
    /// waits for them, so end it with `Runtime::shutdown_background` or exit the process.
    #[error(
        "the disk of node.data_dir has not responded for a minute; the node has stopped. Check the \
         disk, then restart the node"
    )]
    DiskFailed,
    /// The cluster rejected a membership change. Nothing has changed, except possibly after
    /// [`AdminError::NoMajority`].
    #[error("{}", .0.message())]
    Rejected(#[source] AdminError),
    /// The argument is not a `host:port`. Nothing has changed.
    #[error("the peer address must be the host:port of a peer listener, not {0:?}")]
    BadAddress(String),
    /// Another argument is invalid. Nothing has changed.
    #[error("{0}")]
    BadArgument(String),
    /// Stopping the node now would cost a quorum or a majority, for this reason.
    #[error("{0}")]
    CannotStop(String),
    /// An administrative request failed, with the fields of an error of the HTTP API.
    #[error("{message}")]
    #[non_exhaustive]
    Api {
        /// A machine-readable reason.
        reason: String,
        /// A human-readable description.
        message: String,
        /// Whether the request may have taken effect.
        maybe_applied: bool,
    },
    /// A membership change got no reply. It may still take effect.
    #[error("the membership request got no reply and may still take effect; see this node's log")]
    NoReply,
    /// The cluster has not settled in time, for these reasons.
    #[error("the cluster has not settled: {}", .0.join("; "))]
    NotSettled(Vec<String>),
    /// The node has stopped or is restarting. Nothing has changed.
    #[error("the node is not running")]
    NotRunning,
    /// Any other failure, such as a panic or the lack of a tokio runtime.
    #[error("{0}")]
    Internal(String),
}

/// An I/O error that can be cloned and compared, as [`NodeError`] requires.
#[derive(Debug, Clone)]
pub struct SharedIoError(Arc<io::Error>);

impl Deref for SharedIoError {
    type Target = io::Error;

    fn deref(&self) -> &io::Error {
        &self.0
    }
}

impl PartialEq for SharedIoError {
    fn eq(&self, other: &SharedIoError) -> bool {
        self.kind() == other.kind()
    }
}

impl Eq for SharedIoError {}
impl UnwindSafe for SharedIoError {}
impl RefUnwindSafe for SharedIoError {}

impl NodeError {
    pub(crate) fn config(error: impl ToString) -> NodeError {
        NodeError::Config(vec![error.to_string()])
    }

    pub(crate) fn listen(key: &'static str, address: &str, error: io::Error) -> NodeError {
        NodeError::Listen {
            key,
            address: address.to_owned(),
            kind: error.kind(),
            cause: error.to_string(),
            source: SharedIoError(Arc::new(error)),
        }
    }

    /// Classifies an error of [`rkv_server::Node`].
    pub(crate) fn from_server(error: anyhow::Error) -> NodeError {
        let message = format!("{error:#}");
        if let Some(IdentityError::InUse(dir)) = error.downcast_ref() {
            NodeError::DataDirLocked(dir.clone())
        } else if error.is::<InvalidProgram>() {
            NodeError::Program(message)
        } else if error.is::<IdentityError>()
            || error.is::<FileError>()
            || error.is::<OtherCluster>()
        {
            NodeError::DataDir(message)
        } else if let Some(error) = error.downcast_ref::<OpenError>() {
            match error {
                OpenError::InvalidName(_) => NodeError::Program(message),
                OpenError::Conflict { .. } | OpenError::NotBuilt(_) => NodeError::config(message),
                _ => NodeError::Storage(message),
            }
        } else if error.is::<rkv_storage::Error>() {
            NodeError::Storage(message)
        } else if error.is::<CloneDetected>() {
            NodeError::Duplicate(message)
        } else if let Ok(GossipError::Bind { address, error }) = error.downcast() {
            NodeError::listen("listen.peer", &address.to_string(), error)
        } else {
            NodeError::Internal(message)
        }
    }

    /// Converts the failure of a task that starts the node.
    pub(crate) fn from_task(error: JoinError) -> NodeError {
        NodeError::Internal(format!("failed to start the node: {error}"))
    }
}
