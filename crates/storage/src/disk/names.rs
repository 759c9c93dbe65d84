//! The names of the subdirectories of a storage directory.

/// The directory of fjall's layout 2.
pub(crate) const TREE: &str = "lsm";

/// The directory of a tree that is being created.
pub(crate) const TREE_DRAFT: &str = "lsm.new";

/// The directory of the WAL.
pub(crate) const WAL: &str = "fjall.log";

/// The directory of a custom engine.
pub(crate) const CUSTOM: &str = "custom";

/// The directory to which foreign files are moved.
pub(crate) const STRAY: &str = "stray";

/// The name of a directory while it is being deleted.
pub(crate) const TRASH: &str = "trash";
