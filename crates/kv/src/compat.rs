//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::cluster::flush;
#[doc(hidden)]
pub use crate::cluster::repair;
#[doc(hidden)]
pub use crate::listing::key_count;
#[doc(hidden)]
pub use crate::listing::scan;
#[doc(hidden)]
pub use crate::metrics::per_thread;
#[doc(hidden)]
pub use crate::service::coverage;
#[doc(hidden)]
#[deprecated(note = "use `NodeLimits`")]
pub type Bounds = crate::NodeLimits;

#[doc(hidden)]
#[deprecated(note = "use `ExpiryOutcome`")]
pub type Ended = crate::ExpiryOutcome;

#[doc(hidden)]
#[deprecated(note = "use `ExpiryChange`")]
pub type Ending = crate::ExpiryChange;

#[doc(hidden)]
#[deprecated(note = "use `NodeCore`")]
pub type Engine = crate::NodeCore;

#[doc(hidden)]
pub use crate::SenderStatus as Heard;

#[doc(hidden)]
pub use crate::PendingFlush as Landing;

#[doc(hidden)]
pub use crate::StringMode as Strings;

#[doc(hidden)]
pub use crate::Environment as Surroundings;

#[doc(hidden)]
pub use crate::ExpiryCondition as When;

#[doc(hidden)]
#[deprecated(note = "use `expire`")]
pub mod deadline {
    pub use crate::expire::*;
}

#[doc(hidden)]
#[deprecated(note = "use `node_core`")]
pub mod engine {
    pub use crate::node_core::*;
}

#[doc(hidden)]
#[deprecated(note = "use `metrics`")]
pub mod figures {
    pub use crate::metrics::*;
}

#[doc(hidden)]
#[deprecated(note = "use `collections`")]
pub mod parts {
    pub use crate::collections::*;
}

/// Re-exported by `collections`.
pub(crate) mod collections_names {
    #[doc(hidden)]
    pub use crate::collections::IncrementResult as Added;

    #[doc(hidden)]
    #[deprecated(note = "use `KeyRead`")]
    pub type Held = crate::collections::KeyRead;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_SIBLINGS`")]
    pub const MOST_SIBLINGS: usize = crate::collections::MAX_SIBLINGS;

    #[doc(hidden)]
    pub use crate::collections::Replaces as Over;

    #[doc(hidden)]
    pub use crate::collections::CausalContext as Seen;

    #[doc(hidden)]
    pub use crate::collections::ElementSelection as Wanted;

    #[doc(hidden)]
    pub use crate::collections::KeyType as What;
}

/// Re-exported by `coordinate`.
pub(crate) mod coordinate_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_REQUESTS`")]
    pub const MOST_REQUESTS: usize = crate::coordinate::MAX_REQUESTS;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_REQUEST_BYTES`")]
    pub const MOST_REQUEST_BYTES: usize = crate::coordinate::MAX_REQUEST_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `KeyLocation`")]
    pub type Place = crate::coordinate::KeyLocation;

    #[doc(hidden)]
    #[deprecated(note = "use `VnodeCommand`")]
    pub type Question = crate::coordinate::VnodeCommand;

    #[doc(hidden)]
    #[deprecated(note = "use `RequestTiming`")]
    pub type Times = crate::coordinate::RequestTiming;
}

/// Re-exported by `expire`.
pub(crate) mod expire_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ExpiryOutcome`")]
    pub type Ended = crate::expire::ExpiryOutcome;

    #[doc(hidden)]
    #[deprecated(note = "use `ExpiryChange`")]
    pub type Ending = crate::expire::ExpiryChange;

    #[doc(hidden)]
    pub use crate::expire::ExpiryCondition as When;
}

/// Re-exported by `key_count`.
pub(crate) mod key_count_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_KEYS`")]
    pub const MOST_KEYS: u32 = crate::listing::key_count::MAX_KEYS;
}

/// Re-exported by `keyspace`.
pub(crate) mod keyspace_names {
    #[doc(hidden)]
    pub use crate::keyspace::StringMode as Strings;
}

/// Re-exported by `metrics`.
pub(crate) mod metrics_names {
    #[doc(hidden)]
    #[deprecated(note = "use `HistogramSnapshot`")]
    pub type Durations = crate::metrics::HistogramSnapshot;

    #[doc(hidden)]
    pub use crate::metrics::RequestResult as End;

    #[doc(hidden)]
    #[deprecated(note = "use `Metrics`")]
    pub type Figures = crate::metrics::Metrics;
}

/// Re-exported by `node_core`.
pub(crate) mod node_core_names {
    #[doc(hidden)]
    #[deprecated(note = "use `NodeLimits`")]
    pub type Bounds = crate::node_core::NodeLimits;

    #[doc(hidden)]
    #[deprecated(note = "use `NodeCore`")]
    pub type Engine = crate::node_core::NodeCore;

    #[doc(hidden)]
    pub use crate::node_core::SenderStatus as Heard;

    #[doc(hidden)]
    pub use crate::node_core::Environment as Surroundings;
}

/// Re-exported by `repair`.
pub(crate) mod repair_names {
    #[doc(hidden)]
    #[deprecated(note = "use `RepairRequest`")]
    pub type Ask = crate::cluster::repair::RepairRequest;

    #[doc(hidden)]
    #[deprecated(note = "use `RepairStatus`")]
    pub type Told = crate::cluster::repair::RepairStatus;
}
