//! The storage directory and the disk that holds it, independent of any engine.
//!
//! - `names`, `files`: the subdirectories, and durable file operations.
//! - `marker`: the file `STORAGE`, which records the format and the backend.
//! - `strays`: moves foreign files away.
//! - `watch`: detects that the directory of an open store is gone.
//! - [`set_aside`]: keeps damaged stores and files until they have been rebuilt.
//! - `lost_file`: the file `LOST`, which records a loss until the node has responded to it.
//! - `headroom`, [`ballast`]: the disk space that is kept free, and that which is held back.
//! - `page_cache`: makes reads of a file reach the disk.

pub mod ballast;
pub(crate) mod files;
pub(crate) mod headroom;
pub(crate) mod lost_file;
pub(crate) mod marker;
pub(crate) mod names;
pub(crate) mod page_cache;
pub mod set_aside;
pub(crate) mod strays;
pub(crate) mod watch;

pub use headroom::capacity;
#[doc(hidden)]
pub use marker::exclude_old_releases;
