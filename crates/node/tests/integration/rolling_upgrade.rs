//! The example of `UPGRADING.md`: a new field and a new command, deployed one node at a time.

use std::time::Duration;

use rkv_client::Error;
use rkv_node::{Cx, Machine, Node, Policy};
use serde::{Deserialize, Serialize};

use crate::support::TIMEOUT;

mod v1 {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Account {
        balance: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Command {
        Deposit(u64),
    }

    impl Machine for Account {
        type Command = Command;
        type Reply = u64;
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, _: &mut Cx<'_>, Command::Deposit(amount): Command) -> u64 {
            self.balance += amount;
            self.balance
        }

        fn query(&self, (): ()) -> u64 {
            self.balance
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    #[serde(default)] // stored states lack the field
    deposits: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(u64),
    Withdraw(u64),
}

impl Machine for Account {
    const VERSION: u32 = 2;

    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, cx: &mut Cx<'_>, command: Command) -> u64 {
        match command {
            Command::Deposit(amount) => {
                self.balance += amount;
                // Version 1 does not count, so no replica does while one may still run it.
                self.deposits += u64::from(cx.version() >= 2);
            }
            Command::Withdraw(amount) => self.balance = self.balance.saturating_sub(amount),
        }
        self.balance
    }

    fn query(&self, (): ()) -> u64 {
        self.balance
    }

    fn min_version(command: &Command) -> u32 {
        match command {
            Command::Deposit(_) => 1,
            Command::Withdraw(_) => 2,
        }
    }
}

/// Version 1 with a field that nothing writes yet, which needs no new version.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "Account")]
struct WithCurrency {
    balance: u64,
    #[serde(default)]
    currency: Currency,
}

#[derive(Default, Serialize, Deserialize)]
enum Currency {
    #[default]
    Euro,
}

impl Machine for WithCurrency {
    type Command = v1::Command;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: &mut Cx<'_>, v1::Command::Deposit(amount): v1::Command) -> u64 {
        self.balance += amount;
        self.balance
    }

    fn query(&self, (): ()) -> u64 {
        self.balance
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn rolling_upgrade_keeps_the_replicas_equal() -> anyhow::Result<()> {
    let old = Node::default().machine::<v1::Account>("account");
    let old = old.machines::<v1::Account>("accounts", Policy::default());
    let new = Node::default().machine::<Account>("account");
    let new = new.machines::<WithCurrency>("accounts", Policy::default());
    let mut cluster = old.test_cluster(3).await?;
    let client = cluster.client().await?;
    let account = client.machine::<Account>("account").within(TIMEOUT);
    let accounts = client.machines::<v1::Account>("accounts").within(TIMEOUT);
    account.write(Command::Deposit(10)).await?;
    accounts.at("first").write(v1::Command::Deposit(1)).await?;
    cluster.settled().await?;

    new.deploy(&mut cluster);
    for node in 0..3 {
        let early = account.write(Command::Withdraw(1)).await;
        assert!(matches!(early, Err(Error::Refused(_))), "{early:?}");
        cluster.stop(node).await?;
        cluster.restart(node).await?;
        cluster.settled().await?;
        account.write(Command::Deposit(10)).await?;
        let keyed = accounts.at(format!("key{node}"));
        keyed.write(v1::Command::Deposit(1)).await?;
        cluster.check_replicas().await?;
    }

    // The leader learns of the last node's version within a few seconds.
    let withdrawn = tokio::time::timeout(TIMEOUT, async {
        loop {
            match account.write(Command::Withdraw(5)).await {
                Err(Error::Refused(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
                result => break result,
            }
        }
    });
    assert_eq!(withdrawn.await??, 35);
    account.write(Command::Deposit(1)).await?;
    Ok(cluster.check_replicas().await?)
}

#[test]
fn page_shows_the_tested_code() {
    let blocks = include_str!("../../UPGRADING.md")
        .split("```rust\n")
        .skip(1);
    let blocks: Vec<&str> = blocks.filter_map(|it| it.split("```").next()).collect();
    assert_eq!(blocks.len(), 2);
    let source = include_str!("rolling_upgrade.rs");
    for line in blocks.iter().flat_map(|block| block.lines()) {
        assert!(source.contains(line.trim()), "{line}");
    }
}
