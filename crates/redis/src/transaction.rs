//! Holds the commands of one connection between MULTI and EXEC, and while EXEC carries them out.
//!
//! A transaction is carried out whole or not at all as far as its commands go: one that would be refused is refused when it
//! is queued, and then nothing is carried out. What a quorum makes of each command is that command's own reply.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use rkv_resp::connection::{hello, select};
use rkv_resp::{Args, CommandError, Name, Request};

use super::server::RedisConfig;

/// The commands of a transaction may take so much.
pub(crate) const MOST_BYTES: usize = 64 << 20;
/// What a command takes besides its arguments, about.
const EACH_BYTES: usize = size_of::<(Name, Request)>() + 64;

/// One transaction.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    queue: VecDeque<(Name, Request)>,
    bytes: usize,
    stage: Stage,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Queues,
    /// A command was refused: EXEC carries out nothing.
    Failed,
    /// EXEC was read.
    CarriesOut {
        /// CLIENT REPLY OFF, or SKIP before EXEC: its reply is not sent, and so none of the commands'.
        is_silent: bool,
    },
}

impl Transaction {
    /// How many commands wait.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// What they take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether EXEC is to carry out nothing.
    pub(crate) fn has_failed(&self) -> bool {
        self.stage == Stage::Failed
    }

    /// Whether EXEC was read, and commands are still to begin.
    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::CarriesOut { .. })
    }

    /// A command was refused.
    pub(crate) fn fail(&mut self) {
        *self = Transaction {
            stage: Stage::Failed,
            ..Transaction::default()
        };
    }

    /// Queues a command. Its arguments are copied: slices would keep whole receive buffers until EXEC.
    pub(crate) fn push(&mut self, name: Name, request: &Request) -> Result<(), CommandError> {
        if self.has_failed() {
            return Ok(());
        }
        let bytes = request.args.iter().map(Bytes::len).sum::<usize>()
            + request.args.len() * size_of::<Bytes>()
            + EACH_BYTES;
        if self.bytes + bytes > MOST_BYTES {
            return Err(CommandError::LargeTransaction(MOST_BYTES));
        }
        self.bytes += bytes;
        self.queue.push_back((name, copied(request)));
        Ok(())
    }

    /// EXEC: from here on [`Transaction::next`] gives the commands.
    pub(crate) fn carry_out(&mut self, is_silent: bool) {
        self.stage = Stage::CarriesOut { is_silent };
    }

    /// The command that begins next, and whether its reply is not sent.
    pub(crate) fn next(&mut self) -> Option<(Name, Request, bool)> {
        let Stage::CarriesOut { is_silent } = self.stage else {
            return None;
        };
        let (name, request) = self.queue.pop_front()?;
        Some((name, request, is_silent))
    }
}

/// Returns whether a queued command may switch the connection of `user` to a keyspace for which
/// `matches` returns true.
pub(crate) fn may_select(
    config: &RedisConfig,
    user: impl FnOnce() -> String,
    name: Name,
    args: &[Bytes],
    matches: impl Fn(&str) -> bool,
) -> bool {
    // Considers all users, so that the reply reveals nothing about the named one.
    let by_login = || {
        let mut homes = config
            .users
            .values()
            .filter_map(|it| it.keyspace.as_deref())
            .peekable();
        let shared = homes.peek().and(config.databases.first());
        homes.chain(shared.map(String::as_str)).any(&matches)
    };
    match (name.spec().text, args) {
        ("select", [_, index]) => {
            let keyspace = select(index)
                .ok()
                .and_then(|index| config.database(index, &user()));
            keyspace.is_some_and(&matches)
        }
        ("rkv.use", [_, keyspace]) => matches(&String::from_utf8_lossy(keyspace)),
        ("auth", _) => by_login(),
        ("hello", [_, options @ ..]) => {
            hello(options).is_ok_and(|it| it.credentials.is_some()) && by_login()
        }
        _ => false,
    }
}

/// The same request in one allocation of its own.
fn copied(request: &Request) -> Request {
    let mut all = BytesMut::with_capacity(request.args.iter().map(Bytes::len).sum());
    request
        .args
        .iter()
        .for_each(|arg| all.extend_from_slice(arg));
    let mut all = all.freeze();
    let args: Args = request
        .args
        .iter()
        .map(|arg| all.split_to(arg.len()))
        .collect();
    Request { args }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(words: &[&'static str]) -> Request {
        let args = words.iter().map(|word| Bytes::from_static(word.as_bytes()));
        Request {
            args: args.collect(),
        }
    }

    #[test]
    fn commands_come_back_in_order_after_exec_only() {
        // Lost without it: a command takes effect before EXEC, or another than the one that was queued.
        let mut transaction = Transaction::default();
        let requests = [request(&["SET", "a", ""]), request(&["GET", "a"])];
        transaction.push(Name::SET, &requests[0]).unwrap();
        transaction.push(Name::GET, &requests[1]).unwrap();
        assert_eq!(transaction.next(), None);
        assert!(transaction.bytes() > 6 && transaction.len() == 2);
        transaction.carry_out(false);
        let [set, get] = requests;
        assert_eq!(transaction.next(), Some((Name::SET, set, false)));
        assert_eq!(transaction.next(), Some((Name::GET, get, false)));
        assert_eq!(transaction.next(), None);
    }

    #[test]
    fn login_may_select_the_keyspace_of_any_user() {
        let may_select_strong = |home: Option<&str>, name, words: &[&'static str]| {
            let ann = rkv_resp::acl::Account {
                keyspace: home.map(str::to_owned),
                .."pw".into()
            };
            let config = RedisConfig {
                users: [("ann".to_owned(), ann)].into(),
                ..RedisConfig::default()
            };
            may_select(&config, String::new, name, &request(words).args, |it| {
                it == "strong"
            })
        };
        let (auth, hello) = (["AUTH", "bob", "pw"], ["HELLO", "3", "AUTH", "ann", "pw"]);
        assert!(may_select_strong(Some("strong"), Name::AUTH, &auth));
        assert!(may_select_strong(Some("strong"), Name::HELLO, &hello));
        assert!(!may_select_strong(Some("strong"), Name::HELLO, &hello[..2]));
        assert!(!may_select_strong(Some("orders"), Name::AUTH, &auth));
        assert!(!may_select_strong(None, Name::AUTH, &auth));
    }

    #[test]
    fn one_that_failed_keeps_nothing() {
        // Lost without it: a refused transaction grows on, or is carried out in part.
        let mut transaction = Transaction::default();
        let get = request(&["GET", "a"]);
        transaction.push(Name::GET, &get).unwrap();
        transaction.fail();
        transaction.push(Name::GET, &get).unwrap();
        assert!(transaction.has_failed());
        assert_eq!((transaction.len(), transaction.bytes()), (0, 0));
    }
}
