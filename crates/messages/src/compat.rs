//! Deprecated names of released items.

use crate::groups::GroupMessage;
use crate::message::Lane;

impl GroupMessage {
    #[doc(hidden)]
    #[deprecated(note = "use `traffic_class`")]
    pub fn lane(&self, _body_bytes: usize) -> Lane {
        self.traffic_class()
    }
}

#[doc(hidden)]
#[deprecated(note = "use `alarm`")]
pub mod trouble {
    pub use crate::alarm::*;
}

/// Re-exported by `alarm`.
pub(crate) mod alarm_names {
    #[doc(hidden)]
    pub use crate::alarm::AlarmKind as Cause;

    #[doc(hidden)]
    #[deprecated(note = "use `Alarm`")]
    pub type Trouble = crate::alarm::Alarm;
}

/// Re-exported by `codec`.
pub(crate) mod codec_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MIN_ZERO_COPY_BYTES`")]
    pub const SPLICE_FROM: usize = crate::codec::MIN_ZERO_COPY_BYTES;
}

/// Re-exported by `groups`.
pub(crate) mod groups_names {
    #[doc(hidden)]
    #[deprecated(note = "use `SlotOwner`")]
    pub type Elsewhere = crate::groups::SlotOwner;

    #[doc(hidden)]
    pub use crate::groups::GroupReply as GroupAnswer;

    #[doc(hidden)]
    #[deprecated(note = "use `HostedReplica`")]
    pub type Held = crate::groups::HostedReplica;

    #[doc(hidden)]
    #[deprecated(note = "use `LeaderReport`")]
    pub type Led = crate::groups::LeaderReport;

    #[doc(hidden)]
    #[deprecated(note = "use `RaftEnvelope`")]
    pub type Letter = crate::groups::RaftEnvelope;
}

/// Re-exported by `machine`.
pub(crate) mod machine_names {
    #[doc(hidden)]
    pub use crate::machine::MachineRequest as Ask;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_HEADER_COMMAND_BYTES`")]
    pub const BODY_FROM: usize = crate::machine::MAX_HEADER_COMMAND_BYTES;
}

/// Re-exported by `message`.
pub(crate) mod message_names {
    #[doc(hidden)]
    #[deprecated(note = "use `VnodeId`")]
    pub type CopyId = crate::message::VnodeId;

    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaReport`")]
    pub type CopyReport = crate::message::ReplicaReport;

    #[doc(hidden)]
    pub use crate::message::ReplicaState as CopyState;

    #[doc(hidden)]
    #[deprecated(note = "use `SpanHash`")]
    pub type SpanSum = crate::message::SpanHash;

    #[doc(hidden)]
    #[deprecated(note = "use `RangeHash`")]
    pub type Sum = crate::message::RangeHash;

    #[doc(hidden)]
    #[deprecated(note = "use `NodeHealth`")]
    pub type Vitals = crate::message::NodeHealth;
}

/// Re-exported by `request`.
pub(crate) mod request_names {
    #[doc(hidden)]
    #[deprecated(note = "use `RequestError`")]
    pub type Refused = crate::request::RequestError;
}

/// Re-exported by `siblings`.
pub(crate) mod siblings_names {
    #[doc(hidden)]
    #[deprecated(note = "use `SiblingsRequest`")]
    pub type Asked = crate::siblings::SiblingsRequest;

    #[doc(hidden)]
    pub use crate::siblings::SiblingsOp as Deed;

    #[doc(hidden)]
    #[deprecated(note = "use `SiblingsReply`")]
    pub type Told = crate::siblings::SiblingsReply;
}
