//! The process tests of `cargo test`: a new user's first steps, and one test of each main feature.
//!
//! They run on unoptimised nodes. All other process tests are in `../processes`.

mod features;
mod tutorial;
