//! A bank that runs on Raft, and checks the guarantees of that kind of service.
//!
//! An account records its first violation in its own value. A step that is never committed may have
//! seen a failed read, so only a violation in a reply counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::message::ServiceId;
use rkv_vnode::raft::{RaftHandler, RaftService};
use rkv_vnode::{Entries, Handler, HandlerError, HandlerService, Service};
use serde::{Deserialize, Serialize};

pub(crate) const NAME: &str = "bank";
pub(crate) const PARTITIONS: u16 = 8;
/// The balance with which each account starts.
pub(crate) const OPENING_BALANCE: i64 = 1_000;
/// The start of the error that rejects [`Command::Overdraw`]. The number of calls follows.
pub(crate) const OVERDRAWN: &str = "insufficient funds after call ";

/// The value of one key.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The number of clients' commands that have changed it.
    pub(crate) calls: u64,
    /// The difference from [`OPENING_BALANCE`].
    pub(crate) change: i64,
    /// The amount and the due time of each transfer that waits for its timer, by its call.
    pub(crate) reserved: BTreeMap<u64, (i64, u64)>,
    /// The numbers of the messages to and from each account.
    pub(crate) sent: BTreeMap<String, u64>,
    pub(crate) received: BTreeMap<String, u64>,
    pub(crate) violation: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Get,
    /// Writes, and then fails.
    Overdraw,
    /// Sends each amount in a message of its own.
    Transfer {
        to: String,
        amounts: Vec<i64>,
    },
    Reserve {
        to: String,
        amount: i64,
        delay_ms: u64,
    },
    /// Cancels the oldest reserved transfer, if there is one.
    Cancel,
    /// The timer of a reserved transfer.
    Release {
        call: u64,
        to: String,
        amount: i64,
    },
    Deposit {
        from: String,
        number: u64,
        amount: i64,
    },
}

/// Returns the service for one boot of a node.
pub(crate) fn service() -> Arc<dyn Service> {
    let handler = HandlerService::new(ServiceId(130), NAME, |_| Bank::default());
    Arc::new(RaftService {
        announced_name: "raft bank",
        handler: RaftHandler {
            handler: Arc::new(handler),
            partitions: PARTITIONS,
        },
    })
}

#[derive(Default)]
struct Bank {
    /// All accounts of the partition, while the handler is active.
    cache: Option<BTreeMap<Bytes, Account>>,
}

impl Account {
    fn check(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(violation);
        }
    }

    fn send(
        &mut self,
        entries: &mut Entries<'_, Account>,
        to: &str,
        amount: i64,
    ) -> Result<(), HandlerError> {
        let number = self.sent.entry(to.to_owned()).or_default();
        *number += 1;
        let deposit = Command::Deposit {
            from: String::from_utf8_lossy(entries.key()).into_owned(),
            number: *number,
            amount,
        };
        entries.send::<Bank>(NAME, to, &deposit)
    }

    fn apply(
        &mut self,
        entries: &mut Entries<'_, Account>,
        command: Command,
    ) -> Result<(), HandlerError> {
        match command {
            Command::Get | Command::Overdraw => {}
            Command::Transfer { to, amounts } => {
                self.calls += 1;
                for amount in amounts {
                    self.change -= amount;
                    self.send(entries, &to, amount)?;
                }
            }
            Command::Reserve {
                to,
                amount,
                delay_ms,
            } => {
                self.calls += 1;
                self.change -= amount;
                let (call, delay) = (self.calls, Duration::from_millis(delay_ms));
                self.reserved
                    .insert(call, (amount, entries.unix_ms() + delay_ms));
                entries.schedule::<Bank>(
                    call.to_string(),
                    delay,
                    &Command::Release { call, to, amount },
                )?;
            }
            Command::Cancel => {
                self.calls += 1;
                if let Some((call, (amount, _))) = self.reserved.pop_first() {
                    self.change += amount;
                    entries.cancel(call.to_string())?;
                }
            }
            Command::Release { call, to, amount } => {
                let (due_ms, now_ms) = (
                    self.reserved.remove(&call).map(|it| it.1),
                    entries.unix_ms(),
                );
                self.check(due_ms.is_some_and(|due_ms| due_ms <= now_ms), || {
                    format!("63 once: timer {call} runs at {now_ms}, and is due at {due_ms:?}")
                });
                self.send(entries, &to, amount)?;
            }
            Command::Deposit {
                from,
                number,
                amount,
            } => {
                self.change += amount;
                let last = self.received.insert(from.clone(), number).unwrap_or(0);
                self.check(number == last + 1, || {
                    format!("63 once: message {number} of {from} follows message {last}")
                });
            }
        }
        Ok(())
    }
}

impl Handler for Bank {
    type Value = Account;
    type Command = Command;
    type Reply = Account;
    type Query = ();
    type Item = ();

    fn activate(&mut self, entries: &Entries<'_, Account>) -> Result<(), HandlerError> {
        let mut page = entries.scan("", None, 2)?;
        let cache = self.cache.insert(BTreeMap::new());
        loop {
            cache.extend(page.entries);
            let Some(next) = page.next else { return Ok(()) };
            page = entries.scan("", Some(next), 2)?;
        }
    }

    fn deactivate(&mut self) {
        self.cache = None;
    }

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Account>,
        command: Command,
    ) -> Result<Account, HandlerError> {
        let key = entries.key();
        let stored = entries.get(key)?;
        let cached = self.cache.as_ref().map(|cache| cache.get(key));
        let mut account = stored.clone().unwrap_or_default();
        account.check(cached == Some(stored.as_ref()), || {
            format!("64 raft cache: the cache has {cached:?}, and the entry is {stored:?}")
        });
        if matches!(command, Command::Get) {
            return Ok(account);
        }
        let is_overdraft = matches!(command, Command::Overdraw);
        account.apply(entries, command)?;
        account.change -= i64::from(is_overdraft) * 2 * OPENING_BALANCE;
        entries.put(key, &account)?;
        if let Some(cache) = &mut self.cache {
            cache.insert(Bytes::copy_from_slice(key), account.clone());
        }
        match is_overdraft {
            true => Err(format!("{OVERDRAWN}{}", account.calls).into()),
            false => Ok(account),
        }
    }
}
