//! The Redis listener: any Redis client is a client of the store.
//!
//! **Invariant:** every request gets exactly one reply, replies leave in the order of the requests, and what one
//! connection asks of one key takes effect in the order in which it was asked; whatever a client sends, or does not
//! read, costs a bounded amount of memory and ends no connection but its own.
//!
//! In the order in which a request passes: [`listener`] takes the connection · [`threads`] where it runs · [`connection`] drives
//! it · [`socket`] the bytes that come and go, [`secure`] over TLS · [`prefetch`] which requests are known before their turn · [`session`] what is known of its client ([`credentials`] who it
//! is) · [`commands`] what each command does · [`operation`] what is asked of one key, [`many`] of several · [`transaction`] what waits for EXEC · [`pipeline`] what is under way: [`lanes`] in which order
//! it takes effect, [`inbox`] where answers come in, [`slots`] in which order they go out · [`output`] the bytes on their way; [`strong`] requests to strong keyspaces, [`bundle`] of plain commands and scripts, [`scripts`] what EVALSHA finds; [`messages`] who listens to what, [`subscription`] one of them, [`events`] what they hear of keys; [`peers`] the listeners of other nodes;
//! [`pace`] how slow a client may be. Beside it: [`server`] what all connections share: [`client`] who they are, [`stats`] and
//! [`command_stats`] what was counted, [`slow_log`] what was slow, [`acl_log`] what was refused; [`info`], [`settings`] and [`metrics`] what
//! it tells of itself.

mod acl_log;
mod bundle;
mod client;
mod command_stats;
mod commands;
mod connection;
mod credentials;
mod events;
mod inbox;
mod info;
mod lanes;
mod listener;
mod many;
mod messages;
mod metrics;
mod operation;
mod output;
mod pace;
mod peers;
mod pipeline;
mod prefetch;
mod scope;
mod scripts;
mod secure;
mod server;
mod session;
mod settings;
mod slots;
mod slow_log;
mod socket;
mod stats;
mod strong;
mod subscription;
#[cfg(test)]
mod tests;
mod threads;
mod transaction;

pub(crate) use commands::{score_bytes, score_of};
pub(crate) use credentials::Account;
pub(crate) use listener::serve;
pub(crate) use metrics::RedisFigures;
pub(crate) use server::RedisConfig;
pub(crate) use threads::Threads;
