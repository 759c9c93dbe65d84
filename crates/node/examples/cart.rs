//! A shopping cart that stays writable on both sides of a network partition.
//!
//! Start three or more nodes with `cart start` and join them, as with `rkv`. Then, with ADDRESS the
//! `listen.peer` of any node:
//!
//!     cart keyspace create carts rule=siblings quorum=sloppy r=1 w=1
//!     cart add ADDRESS ann figs
//!     cart remove ADDRESS ann figs
//!     cart show ADDRESS ann
//!
//! Each command prints the cart's items, one per line. With `quorum=sloppy`, nodes that do not own
//! a cart count towards its quorums, and with `r=1 w=1` a single node suffices.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use rkv_node::Node;
use rkv_node::client::Client;
use serde::{Deserialize, Serialize};

/// The latest change of each item. Removals are kept, so that a merge cannot undo them.
#[derive(Default, Serialize, Deserialize)]
struct Cart(BTreeMap<String, Change>);

/// Ordered by time. An addition wins over a removal in the same millisecond.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Change {
    unix_ms: u64,
    is_present: bool,
}

impl Cart {
    fn merge(&mut self, other: Cart) {
        for (item, change) in other.0 {
            let latest = self.0.entry(item).or_default();
            *latest = change.max(*latest);
        }
    }

    fn set(&mut self, item: &str, is_present: bool, now_ms: u64) {
        let latest = self.0.entry(item.to_owned()).or_default();
        // The new change must win even if this host's clock is behind.
        latest.unix_ms = now_ms.max(latest.unix_ms + 1);
        latest.is_present = is_present;
    }
}

/// Reads the cart of `user`, adds or removes an item if `change` is given, and prints the result.
#[tokio::main]
async fn run(
    address: &str,
    user: &str,
    change: Option<(&str, bool)>,
) -> Result<(), Box<dyn Error>> {
    let carts = Client::connect([address]).await?.keyspace("carts");
    // After a partition there is one sibling from each side.
    let siblings = carts.get_siblings(user).await?;
    let mut cart = Cart::default();
    for sibling in &siblings.values {
        cart.merge(rmp_serde::from_slice(sibling)?);
    }
    if let Some((item, is_present)) = change {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        cart.set(item, is_present, now.as_millis().try_into()?);
        // The context replaces only the siblings that were merged above.
        let value = rmp_serde::to_vec(&cart)?;
        carts.put_sibling(user, value, &siblings.context).await?;
    }
    for (item, _) in cart.0.iter().filter(|(_, change)| change.is_present) {
        println!("{item}");
    }
    Ok(())
}

fn main() -> ExitCode {
    let args = std::env::args_os().skip(1);
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into()).collect();
    let result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["add", address, user, item] => run(address, user, Some((item, true))),
        ["remove", address, user, item] => run(address, user, Some((item, false))),
        ["show", address, user] => run(address, user, None),
        ["add" | "remove" | "show", ..] => {
            Err("usage: cart add|remove ADDRESS USER ITEM, or cart show ADDRESS USER".into())
        }
        _ => return Node::default().main(),
    };
    if let Err(error) = result {
        eprintln!("cart: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
