//! Redis's Lua scripts.
//!
//! A script calls commands through whoever runs it, and everything else that it can reach lies in its own state of Lua. **Invariant:**
//! it ends: at a number of steps, a time and an amount of memory, wherever it is, and whatever it catches. What ended so has no
//! result, and its state is thrown away.
//!
//! `README.md` describes the sandbox.
//!
//! [`scripts`] runs one · `compile` parses source text · `state` what scripts find · `meter` what they have used · `convert` replies to Lua's values and back ·
//! `strings` and `patterns` the functions of `string` that Lua could not interrupt · `json`, `pack`, `bits`, `structure` the
//! libraries `cjson`, `cmsgpack`, `bit` and `struct` · [`sha1`] names scripts.

mod bits;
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

pub use scripts::{Ended, Kill, Limits, Script, Scripts, check};
pub use sha1::sha1_hex;
