//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::export::frozen;
#[doc(hidden)]
pub use crate::machine::backup as machine_backup;
#[doc(hidden)]
pub use crate::machine::digest;
rkv_ring::renamed!(type Aside => DivergedExport in crate);

#[doc(hidden)]
pub use crate::RequestId as AskId;

rkv_ring::renamed!(type Bundle => EncodedPipeline in crate);
rkv_ring::renamed!(type Carrier => Driver in crate);
rkv_ring::renamed!(type Figures => ReplicaCounts in crate);
rkv_ring::renamed!(type Glance => ReplicaStatus in crate);
rkv_ring::renamed!(type Hand => InlineGuard in crate);
rkv_ring::renamed!(type Keep => ExportSink in crate);
rkv_ring::renamed!(type Listed => ListedGroup in crate);
rkv_ring::renamed!(const MERGE_BYTES: u64 => MAX_MERGE_BYTES in crate);
rkv_ring::renamed!(type Parcel => EncodedRequest in crate);

#[doc(hidden)]
pub use crate::Environment as Surroundings;

rkv_ring::renamed!(type Told => GroupsStatus in crate);

#[doc(hidden)]
pub use crate::ShardPlan as Wished;

rkv_ring::renamed!(type Worked => JobResult in crate);
rkv_ring::renamed!(mod carrier => driver in crate);

/// Re-exported by `driver`.
pub(crate) mod driver_names {
    rkv_ring::renamed!(type Carrier => Driver in crate::driver);
    rkv_ring::renamed!(type Hand => InlineGuard in crate::driver);

    #[doc(hidden)]
    pub use crate::driver::Environment as Surroundings;

    rkv_ring::renamed!(type Told => GroupsStatus in crate::driver);
}

/// Re-exported by `event`.
pub(crate) mod event_names {
    #[doc(hidden)]
    pub use crate::event::RequestId as AskId;

    rkv_ring::renamed!(type Listed => ListedGroup in crate::event);

    #[doc(hidden)]
    pub use crate::event::ShardPlan as Wished;
}

/// Re-exported by `groups`.
pub(crate) mod groups_names {
    rkv_ring::renamed!(type Figures => ReplicaCounts in crate::groups);
    rkv_ring::renamed!(const MERGE_BYTES: u64 => MAX_MERGE_BYTES in crate::groups);
}

/// Re-exported by `job`.
pub(crate) mod job_names {
    rkv_ring::renamed!(type Worked => JobResult in crate::job);
}

/// Re-exported by `machine`.
pub(crate) mod machine_names {
    #[doc(hidden)]
    pub use crate::machine::MachineCall as Ask;

    rkv_ring::renamed!(type Later => SideEffect in crate::machine);
}

/// Re-exported by `request`.
pub(crate) mod request_names {
    rkv_ring::renamed!(type Bundle => EncodedPipeline in crate::request);
    rkv_ring::renamed!(type Parcel => EncodedRequest in crate::request);
}

impl crate::Groups {
    #[doc(hidden)]
    #[deprecated(note = "submit an `Event::Ask`")]
    pub fn read_locally(
        &mut self,
        now: u64,
        keyspace: &str,
        request: &mut crate::EncodedRequest,
    ) -> Option<bytes::Bytes> {
        match self.local_reads().acquire(now, keyspace, request)? {
            crate::local_reads::Acquired::Ready(mut read) => {
                read.evaluate(request);
                read.validate()
            }
            crate::local_reads::Acquired::Waiting(wait) => {
                let round = wait.round_to_start();
                self.take(now, crate::Event::LocalReads { round });
                None
            }
        }
    }
}

impl crate::Driver {
    #[doc(hidden)]
    #[deprecated(note = "always returns `None`; use `ask_and_help`")]
    pub fn read_locally(&self, _: &str, _: &mut crate::EncodedRequest) -> Option<bytes::Bytes> {
        None
    }
}
