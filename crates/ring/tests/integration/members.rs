//! Members that agree on rings: each file another promise. One program, since each takes seconds to build.

mod addresses;
mod claim;
mod cluster;
mod heeded;
mod namesakes;
mod network;
mod paxos;
mod resize;
