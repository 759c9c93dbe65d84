//! Tests vnode hosts: handoff, anti-entropy, resizing, and services that panic.

mod hosts;
mod panics;
