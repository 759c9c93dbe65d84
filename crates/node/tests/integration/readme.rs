//! The handler that the repository's README shows.

use rkv_node::prelude::*;

struct Visits;

impl Handler for Visits {
    type Value = u64; // stored for each key
    type Command = u64; // the visits to add
    type Reply = u64; // the new total
    type Query = (); // these two are for queries over all partitions
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        visits: u64,
    ) -> Result<u64, HandlerError> {
        let page = entries.key();
        let total = entries.get(page)?.unwrap_or(0) + visits;
        entries.put(page, &total)?;
        Ok(total)
    }
}

#[expect(
    dead_code,
    reason = "only compiled: it would parse the test's arguments"
)]
fn main() -> std::process::ExitCode {
    Node::default()
        .raft_vnodes("visits", 8, |_, _| Visits)
        .main()
}

#[tokio::test]
async fn handler_counts_visits() -> anyhow::Result<()> {
    let program = Node::default().raft_vnodes("visits", 8, |_, _| Visits);
    let cluster = program.test_cluster(1).await?;
    let client = cluster.client().await?;
    for expected in 1..=2 {
        let total = client.vnodes::<Visits>("visits").call("/home", 1).await?;
        assert_eq!(total, expected);
    }
    Ok(())
}

#[test]
fn readme_shows_the_tested_code() {
    let blocks = include_str!("../../../../README.md").split("```rust\n");
    let blocks: Vec<&str> = blocks
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .filter(|block| block.contains("Visits"))
        .collect();
    assert_eq!(blocks.len(), 2);
    let source = include_str!("readme.rs");
    for line in blocks.iter().flat_map(|block| block.lines()) {
        assert!(source.contains(line), "{line}");
    }
}
