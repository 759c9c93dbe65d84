//! Checks that `rel/redis/COMMANDS.md` matches the command table.

#[test]
fn command_reference_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../rel/redis/COMMANDS.md");
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        written == rkv_resp::markdown::markdown(),
        "rel/redis/COMMANDS.md is out of date: cargo run -p rkv-resp --example commands > rel/redis/COMMANDS.md"
    );
}
