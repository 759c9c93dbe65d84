//! Authentication and access control. `rkv_resp::acl` defines the rules themselves.
//!
//! - `users`: the users in force, their passwords, and their replication to all nodes.
//! - `login`: checks credentials, and slows down repeated failures.
//! - `isolation`: confines a user to its keyspaces.
//! - `log`: the denials that ACL LOG shows.

pub(crate) mod isolation;
pub(crate) mod log;
pub(crate) mod login;
pub(crate) mod users;
