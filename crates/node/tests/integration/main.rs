//! Tests user-defined state machines and services on in-process clusters.

mod actors;
mod administration;
mod bench;
mod cold_reads;
mod custom_commands;
mod custom_services;
mod digests;
mod embedding;
mod errors;
mod examples;
mod guides;
mod handlers;
mod hooks;
mod keyspaces;
mod leadership;
mod local_redis;
mod names;
mod raft_control;
mod readme;
mod reply_memory;
mod rolling_upgrade;
mod standalone;
mod storage;
mod support;
mod upgrades;
