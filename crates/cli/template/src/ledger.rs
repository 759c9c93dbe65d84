//! A state machine. Raft applies the same commands in the same order on every replica.

use std::collections::BTreeMap;

use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

pub(crate) const LEDGER: &str = "ledger";

/// The balance of each account. Only the account `bank` may be overdrawn.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    balances: BTreeMap<String, i64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum LedgerCommand {
    Transfer {
        from: String,
        to: String,
        amount: u32,
    },
}

impl Machine for Ledger {
    type Command = LedgerCommand;
    type Reply = Result<(), String>;
    /// An account.
    type Query = String;
    /// Its balance.
    type Answer = i64;

    // This must be deterministic: no I/O, and the time only from the context.
    fn apply(&mut self, _: &mut Cx<'_>, command: LedgerCommand) -> Result<(), String> {
        match command {
            LedgerCommand::Transfer { from, to, amount } => {
                let amount = i64::from(amount);
                let floor = if from == "bank" { -i64::MAX } else { 0 };
                if self.query(from.clone()) < floor + amount {
                    return Err(format!("{from} has insufficient funds"));
                }
                *self.balances.entry(from).or_default() -= amount;
                *self.balances.entry(to).or_default() += amount;
                Ok(())
            }
        }
    }

    fn query(&self, account: String) -> i64 {
        self.balances.get(&account).copied().unwrap_or(0)
    }
}
