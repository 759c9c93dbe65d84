//! Runs Redis Lua scripts and functions in a sandbox.
//!
//! A script executes commands through a callback supplied by the caller. Everything else that it
//! can reach is inside its Lua state. `README.md` describes the sandbox.
//!
//! **Invariant:** every script terminates within its limits on steps, time and memory, whatever it
//! is executing and whatever errors it catches. An aborted script has no result, and its Lua state
//! is discarded.
//!
//! # Modules in reading order
//!
//! - [`scripts`]: runs a script or a function. `kill` lets other threads inspect and abort it.
//! - `invocation`: the inputs and limits of one run.
//! - `shebang`: the flags of a script and the name of a library. `library` describes its functions.
//! - `lua`: the interpreter. Without the Cargo feature `lua`, `no_lua` replaces it, and every script
//!   fails with an error reply.
//! - [`sha1`]: the digest that identifies a script.

#![cfg_attr(not(feature = "lua"), allow(dead_code))]

mod compat;
mod invocation;
mod kill;
mod library;
#[cfg_attr(not(feature = "lua"), path = "no_lua.rs")]
mod lua;
pub mod scripts;
pub mod sha1;
mod shebang;

#[doc(hidden)]
pub use compat::*;
pub use kill::RunningScript;
pub use library::{Function, Library};
pub use scripts::{Aborted, FunctionCall, Host, Kill, Limits, RunOptions, Script, Scripts, check};
pub use sha1::sha1_hex;
pub use shebang::Flags;
