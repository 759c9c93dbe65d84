//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::RunLength as Extent;

/// Re-exported by `plan`.
pub(crate) mod plan_names {
    #[doc(hidden)]
    pub use crate::plan::RunLength as Extent;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_PIPELINE`")]
    pub const PIPELINE_MOST: usize = crate::plan::MAX_PIPELINE;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_RATE`")]
    pub const RATE_MOST: u64 = crate::plan::MAX_RATE;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_ROUNDS`")]
    pub const ROUNDS_MOST: u32 = crate::plan::MAX_ROUNDS;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_WORKERS`")]
    pub const WORKERS_MOST: usize = crate::plan::MAX_WORKERS;
}

/// Re-exported by `summary`.
pub(crate) mod summary_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Results`")]
    pub type Figures = crate::summary::Results;

    #[doc(hidden)]
    #[deprecated(note = "use `OperationResults`")]
    pub type OperationFigures = crate::summary::OperationResults;
}

/// Re-exported by `values`.
pub(crate) mod values_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_VALUE_BYTES`")]
    pub const VALUE_MOST: u32 = crate::values::MAX_VALUE_BYTES;
}
