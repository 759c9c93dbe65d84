//! Tests user-defined state machines and services on in-process clusters.

mod errors;
mod leadership;
mod names;
mod own_services;
mod support;
mod upgrades;
