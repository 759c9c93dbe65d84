//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::export::frozen;
#[doc(hidden)]
pub use crate::machine::backup as machine_backup;
#[doc(hidden)]
pub use crate::machine::digest;
#[doc(hidden)]
#[deprecated(note = "use `DivergedExport`")]
pub type Aside = crate::DivergedExport;

#[doc(hidden)]
pub use crate::RequestId as AskId;

#[doc(hidden)]
#[deprecated(note = "use `EncodedPipeline`")]
pub type Bundle = crate::EncodedPipeline;

#[doc(hidden)]
#[deprecated(note = "use `Driver`")]
pub type Carrier = crate::Driver;

#[doc(hidden)]
#[deprecated(note = "use `ReplicaCounts`")]
pub type Figures = crate::ReplicaCounts;

#[doc(hidden)]
#[deprecated(note = "use `ReplicaStatus`")]
pub type Glance = crate::ReplicaStatus;

#[doc(hidden)]
#[deprecated(note = "use `InlineGuard`")]
pub type Hand = crate::InlineGuard;

#[doc(hidden)]
#[deprecated(note = "use `ExportSink`")]
pub type Keep = crate::ExportSink;

#[doc(hidden)]
#[deprecated(note = "use `ListedGroup`")]
pub type Listed = crate::ListedGroup;

#[doc(hidden)]
#[deprecated(note = "use `MAX_MERGE_BYTES`")]
pub const MERGE_BYTES: u64 = crate::MAX_MERGE_BYTES;

#[doc(hidden)]
#[deprecated(note = "use `EncodedRequest`")]
pub type Parcel = crate::EncodedRequest;

#[doc(hidden)]
pub use crate::Environment as Surroundings;

#[doc(hidden)]
#[deprecated(note = "use `GroupsStatus`")]
pub type Told = crate::GroupsStatus;

#[doc(hidden)]
pub use crate::ShardPlan as Wished;

#[doc(hidden)]
#[deprecated(note = "use `JobResult`")]
pub type Worked = crate::JobResult;

#[doc(hidden)]
#[deprecated(note = "use `driver`")]
pub mod carrier {
    pub use crate::driver::*;
}

/// Re-exported by `driver`.
pub(crate) mod driver_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Driver`")]
    pub type Carrier = crate::driver::Driver;

    #[doc(hidden)]
    #[deprecated(note = "use `InlineGuard`")]
    pub type Hand = crate::driver::InlineGuard;

    #[doc(hidden)]
    pub use crate::driver::Environment as Surroundings;

    #[doc(hidden)]
    #[deprecated(note = "use `GroupsStatus`")]
    pub type Told = crate::driver::GroupsStatus;
}

/// Re-exported by `event`.
pub(crate) mod event_names {
    #[doc(hidden)]
    pub use crate::event::RequestId as AskId;

    #[doc(hidden)]
    #[deprecated(note = "use `ListedGroup`")]
    pub type Listed = crate::event::ListedGroup;

    #[doc(hidden)]
    pub use crate::event::ShardPlan as Wished;
}

/// Re-exported by `groups`.
pub(crate) mod groups_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaCounts`")]
    pub type Figures = crate::groups::ReplicaCounts;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_MERGE_BYTES`")]
    pub const MERGE_BYTES: u64 = crate::groups::MAX_MERGE_BYTES;
}

/// Re-exported by `job`.
pub(crate) mod job_names {
    #[doc(hidden)]
    #[deprecated(note = "use `JobResult`")]
    pub type Worked = crate::job::JobResult;
}

/// Re-exported by `machine`.
pub(crate) mod machine_names {
    #[doc(hidden)]
    pub use crate::machine::MachineCall as Ask;

    #[doc(hidden)]
    #[deprecated(note = "use `SideEffect`")]
    pub type Later = crate::machine::SideEffect;
}

/// Re-exported by `request`.
pub(crate) mod request_names {
    #[doc(hidden)]
    #[deprecated(note = "use `EncodedPipeline`")]
    pub type Bundle = crate::request::EncodedPipeline;

    #[doc(hidden)]
    #[deprecated(note = "use `EncodedRequest`")]
    pub type Parcel = crate::request::EncodedRequest;
}
