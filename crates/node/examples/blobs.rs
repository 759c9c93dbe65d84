//! The smallest key-value store as a vnode service. It measures the cost of a handler's calls.
//!
//!     cargo run --release -p rkv-node --example blobs -- start
//!     rkv bench --driver service --service blobs      # or raft-blobs

use std::process::ExitCode;

use rkv_node::Bytes;
use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Get,
    Put(Bytes),
}

pub(crate) struct Blobs;

impl Handler for Blobs {
    type Value = Bytes;
    type Command = Command;
    /// The value that `Get` found.
    type Reply = Option<Bytes>;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Bytes>,
        command: Command,
    ) -> Result<Option<Bytes>, HandlerError> {
        let key = entries.key();
        match command {
            Command::Get => entries.get(key),
            Command::Put(value) => entries.put(key, &value).map(|()| None),
        }
    }
}

/// The allocator of `rkv`, which makes the two programs comparable.
#[cfg(all(feature = "mimalloc", not(test)))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    Node::default()
        .vnodes("blobs", |_| Blobs)
        .raft_vnodes("raft-blobs", 8, |_, _| Blobs)
        .main()
}
