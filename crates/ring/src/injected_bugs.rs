//! Keeps the bugs that simulators inject out of production builds.

/// Implements `active` and `assert_available` for an enum of injected bugs with a `None` variant.
///
/// Code that implements a bug tests `active()`, and constructors call `assert_available()`.
#[doc(hidden)]
#[macro_export]
macro_rules! gate_injected_bugs {
    ($bugs:ty) => {
        impl $bugs {
            /// Returns the bug in effect. Without debug assertions this is the constant `None`, so
            /// the compiler removes the code of the bugs.
            #[doc(hidden)]
            #[inline(always)]
            pub const fn active(self) -> Self {
                if cfg!(debug_assertions) {
                    self
                } else {
                    Self::None
                }
            }

            /// Panics if this build does not contain the bug.
            #[doc(hidden)]
            #[track_caller]
            pub fn assert_available(self) {
                assert!(
                    self.active() == self,
                    "cannot inject {self:?} without debug assertions; build with `--profile system`"
                );
            }
        }
    };
}
