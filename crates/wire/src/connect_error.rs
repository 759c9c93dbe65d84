//! The error of a failed attempt to connect, over TCP or within the process.

use std::io;
use std::time::Duration;

use rkv_messages::codec::FrameError;
use rkv_ring::NodeName;

use crate::handshake::HandshakeError;

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address cannot be resolved or connected to, or the connection broke.
    #[error("cannot be reached: {0}")]
    Io(#[from] io::Error),
    /// The connect or the handshake timed out.
    #[error("no answer within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The TLS handshake failed.
    #[error("TLS handshake failed: {0}")]
    Tls(String),
    /// The peer handshake failed.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The other end does not speak the rkv peer protocol.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A different node listens at the address.
    #[error("expected node {expected} at this address, but found {found}")]
    WrongName {
        /// The node that was dialled.
        expected: NodeName,
        /// The node that replied.
        found: NodeName,
    },
}

impl ConnectError {
    /// Returns whether the connection was refused, which means that no process listens there.
    pub fn is_refused(&self) -> bool {
        matches!(self, ConnectError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Returns whether there is evidently no node at the address: the connection was refused, the
    /// name does not resolve, or another protocol replied.
    pub fn is_nobody(&self) -> bool {
        match self {
            ConnectError::Io(error) => matches!(
                error.kind(),
                io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
            ),
            ConnectError::Frame(_) => true,
            _ => false,
        }
    }

    /// Returns whether a node answered, but the credentials of the two ends do not match.
    #[doc(hidden)]
    pub fn is_rejection(&self) -> bool {
        matches!(self, ConnectError::Handshake(error) if error.is_rejection())
    }

    /// Returns whether the two ends have different secrets, in which case retrying is pointless.
    pub fn is_wrong_secret(&self) -> bool {
        matches!(
            self,
            ConnectError::Handshake(HandshakeError::WrongSecret { .. })
        )
    }
}
