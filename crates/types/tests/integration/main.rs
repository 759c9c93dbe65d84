//! Tests commands against a model, against recorded Redis replies, and on large keys.

mod common;
mod large;
mod random;
mod replies;
