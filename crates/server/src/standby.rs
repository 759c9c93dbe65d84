//! A standby cluster, which mirrors the keyspaces of a primary.
//!
//! Each of the two *sites* stores its phase in its own ring, and polls that of the other. Any node
//! can therefore continue a switchover, and no command has to stay connected.
//!
//! **Invariant:** unless an operator forces a promotion, at most one site accepts writes to a
//! keyspace without `sites=both`, and it has all acknowledged ones. If two claim the primary's role,
//! one yields when it reaches the other.
//!
//! - `phase`: the stored state, and the pure decisions about it.
//! - `definitions`: compares the keyspace tables of the sites.
//! - `databases`: adopts the primary's Redis databases.
//! - `protocol`, `link`, `service`: the requests between the sites, their client and their server.
//! - `site`: access to the local ring and keyspaces.
//! - `divergence`: decides whether the primary has lost writes that the standby has.
//! - `coordinator`: executes the decisions.
//! - `followers`: runs the mirror of each Raft keyspace.
//! - `quorum`, `pairing`: replicate the quorum keyspaces, and compare, repair and fence them.
//! - `shared_writes`: ends the standby's writes before a keyspace or the standby is dropped.
//! - `users`: copies the stored users before any other keyspace.
//! - `comparisons`, `verifier`: schedule and run the comparisons of the sites' contents.
//! - `losses`, `failures`: the events that start a comparison, and the errors that it reports.
//! - `partner_watch`: passes the other site's time and lag to each node.
//! - `first_contact`: asks the partner before a restarted primary serves.
//! - `unmirrored`: the settings and the data that a standby does not receive.
//! - `commands`, `status`, `progress`: the operator's interface.

mod commands;
mod comparisons;
mod coordinator;
mod databases;
mod definitions;
mod divergence;
mod failures;
mod first_contact;
mod followers;
mod link;
mod losses;
mod pairing;
mod partner_watch;
mod phase;
mod progress;
mod protocol;
mod quorum;
pub(crate) mod service;
mod shared_writes;
mod site;
mod status;
mod unmirrored;
mod users;
mod verifier;

pub use commands::Standby;
#[doc(hidden)]
pub use comparisons::{ComparisonStatus, LastComparison, RunningComparison};
pub(crate) use comparisons::{DIFFERENCE_REMEDY, FAILURE_REMEDY};
pub(crate) use first_contact::FirstContact;
pub(crate) use pairing::FORKED;
pub(crate) use protocol::is_standby;
#[doc(hidden)]
pub use status::role_of;
pub use status::{MirrorStatus, Role, StandbyStatus};
pub(crate) use users::users_copy;
