//! Measures the time and traffic needed for many nodes to join concurrently.
//!
//! ```text
//! cargo test --release -p rkv-ring --test integration large:: -- --ignored --nocapture
//! ```

mod cost;
mod network;
mod simulator;
mod transfers;

use simulator::{Large, Options, Outcome};

/// One gigabit per second.
const LINK_BYTES_PER_S: u64 = 125_000_000;

fn join(nodes: usize, partitions: u16, within_ms: u64) -> Outcome {
    let options = Options {
        seed: 1,
        nodes,
        partitions,
        bytes_per_s: LINK_BYTES_PER_S,
    };
    Large::new(options).join_at_once(within_ms).unwrap()
}

/// Verifies that an epoch sends each member only a fraction of the ring, and that a large cluster
/// settles in time.
#[test]
fn hundreds_of_nodes_join_at_once() {
    let outcome = join(200, 1_024, 20_000);
    let each = outcome.bytes / outcome.epochs / 200;
    assert!(
        5 * each < outcome.document as u64,
        "each gets {each} bytes an epoch of a ring of {}",
        outcome.document
    );
}

/// Prints a table for clusters of up to 1,000 nodes and 16,384 partitions, and the CPU cost of the
/// largest ring.
#[test]
#[ignore = "takes minutes"]
fn a_thousand_nodes_join_at_once() {
    println!(
        "nodes, partitions: listed, members, settled (simulated s); epochs, moves; ring moving, at rest (kB); \
         messages, MB, most sent by one node, most received (MB)"
    );
    let sizes = [
        (30, 64),
        (100, 256),
        (200, 1_024),
        (300, 4_096),
        (1_000, 16_384),
    ];
    let mut staged = None;
    for (nodes, partitions) in sizes {
        let it = join(nodes, partitions, 60_000);
        println!(
            "{nodes}, {partitions}: {:.1}, {:.1}, {:.1}; {}, {}; {}, {}; {}, {:.1}, {:.1}, {:.1}",
            it.listed_ms as f64 / 1e3,
            it.members_ms as f64 / 1e3,
            it.settled_ms as f64 / 1e3,
            it.epochs,
            it.moves,
            it.document / 1_000,
            it.settled_document / 1_000,
            it.messages,
            it.bytes as f64 / 1e6,
            it.most_sent as f64 / 1e6,
            it.most_received as f64 / 1e6,
        );
        // For `scripts/compare`.
        eprintln!("figure: settled_ms {}", it.settled_ms);
        eprintln!("figure: ring_bytes {}", it.document);
        staged = it.staged;
    }
    for (what, ms) in staged.iter().flat_map(|ring| cost::of(ring)) {
        println!("{what}: {ms:.1} ms");
    }
}
