//! The node's Lua scripts and function libraries. The Raft groups run them.
//!
//! - `cache`: scripts by their digest.
//! - `loaded`: stores the scripts from SCRIPT LOAD for all nodes.
//! - `functions`: stores and caches the function libraries.
//! - `running`: reports and aborts running scripts.

pub(crate) mod cache;
pub(crate) mod functions;
pub(crate) mod loaded;
pub(crate) mod running;

use rkv_resp::Spec;

/// Returns whether the command runs a script or a function.
pub(crate) fn runs_script(spec: &Spec) -> bool {
    spec.group == "scripting" && spec.keys.is_some()
}
