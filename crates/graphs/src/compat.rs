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

impl crate::figure::scale::Scale {
    #[doc(hidden)]
    #[deprecated(note = "use `fraction`")]
    pub fn place(&self, value: f64) -> f64 {
        self.fraction(value)
    }
}
