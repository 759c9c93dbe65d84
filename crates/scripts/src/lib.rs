//! Runs Redis Lua scripts in a sandbox.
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
//! - [`scripts`]: runs a script.
//! - `compile`: parses source text.
//! - `state`: builds the environment that scripts see, together with `prelude.lua`.
//! - `meter`: measures and limits resource use.
//! - `convert`: converts between replies and Lua values.
//! - `strings`, `patterns`: interruptible replacements for functions of `string`.
//! - `json`, `pack`, `bits`, `structure`: the libraries `cjson`, `cmsgpack`, `bit` and `struct`.
//! - `random`: the generator behind `math.random`.
//! - [`sha1`]: the digest that identifies a script.

mod bits;
mod compat;
mod compile;
mod convert;
mod json;
mod meter;
mod pack;
mod patterns;
mod random;
pub mod scripts;
pub mod sha1;
mod state;
mod strings;
mod structure;

#[doc(hidden)]
pub use compat::*;
pub use scripts::{Aborted, Kill, Limits, Script, Scripts, check};
pub use sha1::sha1_hex;
