//! The program `rkv`.

use std::process::ExitCode;

/// Twice the rate of the system's allocator on small objects.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rkv_node::Node::default().main_with_private_umask()
}
