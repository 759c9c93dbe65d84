//! Deprecated names of released items.

/// Re-exported by `figure::layout`.
pub(crate) mod figure_layout_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Label`")]
    pub type Word = crate::figure::layout::Label;
}

/// Re-exported by `results::operation`.
pub(crate) mod results_operation_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Sample`")]
    pub type Single = crate::results::operation::Sample;
}
