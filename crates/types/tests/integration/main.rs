//! Tests commands against a model, against recorded Redis replies, and on large keys.

mod ageing;
mod common;
mod dump;
mod field_ttls;
mod large;
mod large_keys;
mod lists;
mod order;
mod random;
mod replies;
mod unchanged;
