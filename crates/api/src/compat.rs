//! Former paths of released items.

#[doc(hidden)]
pub mod records {
    pub use rkv_records::{commands as by_command, sort_key as place, *};

    pub mod service {
        pub use rkv_records::service::{sort_key as place, *};
    }
}
