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

rkv_ring::renamed!(mod trouble => alarm in crate);

/// Re-exported by `alarm`.
pub(crate) mod alarm_names {
    #[doc(hidden)]
    pub use crate::alarm::AlarmKind as Cause;

    rkv_ring::renamed!(type Trouble => Alarm in crate::alarm);
}

/// Re-exported by `codec`.
pub(crate) mod codec_names {
    rkv_ring::renamed!(const SPLICE_FROM: usize => MIN_ZERO_COPY_BYTES in crate::codec);
}

/// Re-exported by `groups`.
pub(crate) mod groups_names {
    rkv_ring::renamed!(type Elsewhere => SlotOwner in crate::groups);

    #[doc(hidden)]
    pub use crate::groups::GroupReply as GroupAnswer;

    rkv_ring::renamed!(type Held => HostedReplica in crate::groups);
    rkv_ring::renamed!(type Led => LeaderReport in crate::groups);
    rkv_ring::renamed!(type Letter => RaftEnvelope in crate::groups);
}

/// Re-exported by `machine`.
pub(crate) mod machine_names {
    #[doc(hidden)]
    pub use crate::machine::MachineRequest as Ask;

    rkv_ring::renamed!(const BODY_FROM: usize => MAX_HEADER_COMMAND_BYTES in crate::machine);
}

/// Re-exported by `message`.
pub(crate) mod message_names {
    rkv_ring::renamed!(type CopyId => VnodeId in crate::message);
    rkv_ring::renamed!(type CopyReport => ReplicaReport in crate::message);

    #[doc(hidden)]
    pub use crate::message::ReplicaState as CopyState;

    rkv_ring::renamed!(type SpanSum => SpanHash in crate::message);
    rkv_ring::renamed!(type Sum => RangeHash in crate::message);
    rkv_ring::renamed!(type Vitals => NodeHealth in crate::message);
}

/// Re-exported by `request`.
pub(crate) mod request_names {
    rkv_ring::renamed!(type Refused => RequestError in crate::request);
}

/// Re-exported by `siblings`.
pub(crate) mod siblings_names {
    rkv_ring::renamed!(type Asked => SiblingsRequest in crate::siblings);

    #[doc(hidden)]
    pub use crate::siblings::SiblingsOp as Deed;

    rkv_ring::renamed!(type Told => SiblingsReply in crate::siblings);
}

/// Re-exported by `service`.
pub(crate) mod service_names {
    rkv_ring::renamed!(type WriteMark => WriteSequence in crate::service);
}

/// Re-exported by `message::history`.
pub(crate) mod history_names {
    rkv_ring::renamed!(type HistoryMark => StoreCheckpoint in crate::message::history);
}
