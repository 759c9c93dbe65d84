//! Redis commands, through which clients in any language reach the machine and the service.

use std::time::Duration;

use rkv_node::Node;
use rkv_node::commands::{Call, CommandError, RedisCommand};

use crate::ledger::{LEDGER, Ledger, LedgerCommand};
use crate::notes::{NOTES, Notes, NotesCommand};

/// `read` and `write` set the ACL category. The arity counts the command's name, and `keys` takes
/// the first position, the last position and the step.
pub(crate) fn register(node: Node) -> Node {
    node.typed_command(RedisCommand::read("BANK.BALANCE", 2).keys(1, 1, 1), balance)
        .typed_command(
            RedisCommand::write("BANK.TRANSFER", 4)
                .keys(1, 2, 1)
                .summary("Moves money between two accounts."),
            transfer,
        )
        .typed_command(RedisCommand::write("BANK.NOTE", 3).keys(1, 1, 1), note)
        .typed_command(RedisCommand::write("BANK.REMIND", 4).keys(1, 1, 1), remind)
        .typed_command(RedisCommand::read("BANK.NOTES", 2).keys(1, 1, 1), notes)
}

/// BANK.BALANCE account
async fn balance(call: Call) -> Result<i64, CommandError> {
    let ledger = call.client().machine::<Ledger>(LEDGER);
    Ok(ledger.read(call.parse(1)?).await?)
}

/// BANK.TRANSFER from to amount
async fn transfer(call: Call) -> Result<(), CommandError> {
    let ledger = call.client().machine::<Ledger>(LEDGER);
    let command = LedgerCommand::Transfer {
        from: call.parse(1)?,
        to: call.parse(2)?,
        amount: call.parse(3)?,
    };
    let outcome = ledger.write(command).await?;
    outcome.map_err(|reason| CommandError::new("FUNDS", reason))
}

/// BANK.NOTE account text
async fn note(call: Call) -> Result<(), CommandError> {
    let service = call.client().vnodes::<Notes>(NOTES);
    let command = NotesCommand::Add(call.parse(2)?);
    service.call(call.text(1)?, command).await?;
    Ok(())
}

/// BANK.REMIND account seconds text
async fn remind(call: Call) -> Result<(), CommandError> {
    let service = call.client().vnodes::<Notes>(NOTES);
    let command = NotesCommand::Remind {
        delay: Duration::from_secs(call.parse(2)?),
        note: call.parse(3)?,
    };
    service.call(call.text(1)?, command).await?;
    Ok(())
}

/// BANK.NOTES account
async fn notes(call: Call) -> Result<Vec<String>, CommandError> {
    let service = call.client().vnodes::<Notes>(NOTES);
    Ok(service.call(call.text(1)?, NotesCommand::List).await?)
}
