//! Background jobs on a node's store.
//!
//! - `scrubber`: verifies all stored data, periodically and on request.
//! - `repair_watch`: follows the repair of corrupt data.
//! - `sole_copies`: the data that such a repair must not discard.
//! - `loss_alarm`: reports writes that may be lost, until an operator confirms.
//! - `change_monitor`: reports the size of change logs and the lag of their consumers.
//! - `compaction`: compacts the store on request.
//! - `layout_upgrade`: migrates the store to format 2.

pub(crate) mod change_monitor;
pub(crate) mod compaction;
pub(crate) mod layout_upgrade;
pub(crate) mod loss_alarm;
pub(crate) mod repair_watch;
pub(crate) mod scrubber;
mod sole_copies;
