//! Tests of complete hosts, one topic per module. They share one binary to save build time.

mod actors;
mod background;
mod counting;
mod disk_errors;
mod drop_replica;
mod exchange;
mod fence;
mod handler;
mod handoff_attempts;
mod pause;
mod removed_nodes;
mod replicate;
mod resize;
mod transfers;
mod two;
