//! Prints `rel/redis/COMMANDS.md`.

fn main() {
    print!("{}", rkv_resp::markdown::markdown());
}
