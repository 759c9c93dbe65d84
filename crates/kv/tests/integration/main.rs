//! Tests background work, collections, flush watermarks and partitions through the public API.

mod background_work;
mod collections;
mod flush_watermarks;
mod partitions;
