//! A bank on Raft. A transfer reserves the money, and sends it to the other account when its
//! deadline has passed. The program is a full node with all `rkv` subcommands.
//!
//!     cargo run -p rkv-node --example bank -- start
//!     redis-cli BANK.DEPOSIT ann 100
//!     redis-cli BANK.TRANSFER ann bob 30 5000      # arrives in 5 s
//!     redis-cli BANK.BALANCE bob
//!
//! No failure creates or loses money: a command's balance, timer and message commit together, and
//! each timer and message applies once.

use std::process::ExitCode;
use std::time::Duration;

use rkv_node::commands::{Call, CommandError, RedisCommand};
use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) balance: u64,
    /// The money of the transfers whose deadline has not passed.
    pub(crate) reserved: u64,
    /// The numbers of transfers that were accepted, and of those that have been sent.
    pub(crate) accepted: u64,
    pub(crate) sent: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Get,
    Deposit(u64),
    Transfer {
        to: String,
        amount: u64,
        after: Duration,
    },
    /// The timer of a transfer.
    Send {
        to: String,
        amount: u64,
    },
}

/// The key of an entry is the name of its account.
pub(crate) struct Bank {
    /// The name under which the service is registered.
    pub(crate) service: &'static str,
}

impl Handler for Bank {
    type Value = Account;
    type Command = Command;
    type Reply = Account;
    type Query = ();
    type Item = Account;

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Account>,
        command: Command,
    ) -> Result<Account, HandlerError> {
        let name = entries.key();
        let mut account = entries.get(name)?.unwrap_or_default();
        match command {
            Command::Get => return Ok(account),
            Command::Deposit(amount) => account.balance += amount,
            Command::Transfer { to, amount, after } => {
                if to.is_empty() {
                    return Err("the transfer needs a recipient".into());
                }
                // An error discards all effects of the command.
                let rest = account.balance.checked_sub(amount);
                account.balance = rest.ok_or("insufficient funds")?;
                account.reserved += amount;
                account.accepted += 1;
                let timer = format!("transfer {}", account.accepted);
                entries.schedule::<Self>(timer, after, &Command::Send { to, amount })?;
            }
            Command::Send { to, amount } => {
                let rest = account.reserved.checked_sub(amount);
                account.reserved = rest.ok_or("the money is not reserved")?;
                account.sent += 1;
                entries.send::<Self>(self.service, to, &Command::Deposit(amount))?;
            }
        }
        entries.put(name, &account)?;
        Ok(account)
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, Account)>,
    ) -> Result<Vec<Account>, HandlerError> {
        Ok(page.into_iter().map(|(_, account)| account).collect())
    }
}

/// Executes `command` on the account that the first argument names, and returns its balance.
async fn execute(call: Call, command: Command) -> Result<u64, CommandError> {
    let bank = call.client().vnodes::<Bank>("bank");
    Ok(bank.call(call.text(1)?, command).await?.balance)
}

/// BANK.DEPOSIT account amount
async fn deposit(call: Call) -> Result<u64, CommandError> {
    let amount: u32 = call.parse(2)?;
    execute(call, Command::Deposit(amount.into())).await
}

/// BANK.TRANSFER from to amount milliseconds
async fn transfer(call: Call) -> Result<u64, CommandError> {
    let command = Command::Transfer {
        to: call.parse(2)?,
        amount: call.parse(3)?,
        after: Duration::from_millis(call.parse(4)?),
    };
    execute(call, command).await
}

pub(crate) fn program() -> Node {
    let balance = |call| execute(call, Command::Get);
    Node::default()
        .raft_vnodes("bank", 8, |_partition, _client| Bank { service: "bank" })
        .typed_command(
            RedisCommand::write("BANK.DEPOSIT", 3).keys(1, 1, 1),
            deposit,
        )
        .typed_command(
            RedisCommand::write("BANK.TRANSFER", 5).keys(1, 1, 1),
            transfer,
        )
        .typed_command(RedisCommand::read("BANK.BALANCE", 2).keys(1, 1, 1), balance)
}

fn main() -> ExitCode {
    program().main()
}
