//! Tests collections and flush watermarks through the public API.

mod collections;
mod flush_watermarks;
