//! REPLCONF and SYNC, as far as `redis-cli --rdb` needs them.

use rkv_resp::{Arguments, CommandError, Reply};

use super::CommandResult;
use crate::replication::rdb_transfer::RdbContents;
use crate::session::Session;

const NO_REPLICATION: &str = "is not supported for replication, because every node accepts writes: \
    change membership with 'rkv cluster', or fetch a file with 'redis-cli --rdb'";

fn rejection(name: &str, text: &'static str) -> CommandError {
    let name = name.to_owned();
    CommandError::Refused { name, text }
}

pub(super) fn replconf(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let options = &mut session.sync_options;
    for pair in args.from(1).chunks(2) {
        let [name, value] = pair else {
            return Err(CommandError::Syntax);
        };
        match (
            &name.to_ascii_lowercase()[..],
            &value.to_ascii_lowercase()[..],
        ) {
            (b"capa", capability) => options.accepts_eof_mark |= capability == b"eof",
            (b"rdb-only", flag @ (b"0" | b"1")) => options.is_rdb_only = flag == b"1",
            (b"rdb-filter-only", b"functions") => options.contents = RdbContents::Functions,
            _ => return Err(rejection("REPLCONF", NO_REPLICATION)),
        }
    }
    Ok(Reply::OK)
}

pub(super) fn sync(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let options = &session.sync_options;
    if !options.is_rdb_only || !session.client.has_socket() {
        return Err(rejection("SYNC", NO_REPLICATION));
    } else if !session.server.config.is_standalone {
        return Err(rejection(
            "SYNC",
            "requires standalone mode: use 'rkv export --rdb'",
        ));
    } else if !options.accepts_eof_mark {
        let text = "requires 'REPLCONF capa eof', because the size of the file is unknown";
        return Err(rejection("SYNC", text));
    }
    session.request_rdb();
    Ok(Reply::OK)
}
