//! A node that hosts the state machines of the `limiter` and `store` examples, for the process tests.

use std::process::ExitCode;

#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/limiter.rs"]
mod limiter;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/store.rs"]
mod store;

fn main() -> ExitCode {
    rkv_node::Node::default()
        .merging::<limiter::Limiter>("limiter")
        .machine::<store::Store>("store")
        .main()
}
