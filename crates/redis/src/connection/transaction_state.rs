//! Holds a connection's commands from MULTI until EXEC has started them.
//!
//! Either all commands are executed or none: a command that would be rejected fails when it is
//! queued, which aborts the transaction. On a quorum keyspace, each executed command still succeeds
//! or fails with its own quorum. Nothing isolates them from other clients, so a transaction there
//! may read or write, but not both.
//!
//! On a Raft keyspace, the commands on data commit as one request. Commands about the connection or
//! the node run after that commit, and only if it succeeds.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use rkv_resp::arguments::connection::{hello, select};
use rkv_resp::{CommandError, Name, Request, Spec};

use crate::acl::users::Configured;
use crate::raft::request::PartialReplies;

/// Approximate overhead per command.
const OVERHEAD_BYTES: usize = 64;

const GETEX: Name = Name::of("getex");

/// One transaction.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The Raft keyspace that was selected at MULTI. `None` for a quorum keyspace.
    raft_keyspace: Option<Arc<str>>,
    /// Each command with its number of arguments.
    queue: VecDeque<(Name, usize)>,
    /// The arguments of all commands.
    args: VecDeque<Bytes>,
    bytes: usize,
    stage: Stage,
    /// Whether a queued command returns stored data.
    has_read: bool,
    /// Whether a queued command changes stored data.
    has_write: bool,
    /// See [`Transaction::failure_flag`].
    has_failed_later: Option<Arc<AtomicBool>>,
    /// Set from EXEC on if a Raft keyspace executes only some of the commands.
    partial: Option<Arc<PartialReplies>>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    Queuing,
    /// A command was rejected, so EXEC will abort.
    Failed,
    /// EXEC was read.
    Executing {
        /// CLIENT REPLY OFF or SKIP suppresses the reply to EXEC, including those of its commands.
        is_silent: bool,
    },
}

impl Transaction {
    pub(crate) fn new(raft_keyspace: Option<Arc<str>>) -> Transaction {
        Transaction {
            raft_keyspace,
            ..Transaction::default()
        }
    }

    pub(crate) fn raft_keyspace(&self) -> Option<&Arc<str>> {
        self.raft_keyspace.as_ref()
    }

    /// Returns the number of queued commands.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns the approximate size of the queued commands in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether EXEC will abort.
    pub(crate) fn has_failed(&self) -> bool {
        let flag = self.has_failed_later.as_ref();
        self.stage == Stage::Failed || flag.is_some_and(|it| it.load(Ordering::Acquire))
    }

    /// Returns a flag by which an asynchronous check of a queued command fails the transaction.
    pub(crate) fn failure_flag(&mut self) -> Arc<AtomicBool> {
        self.has_failed_later.get_or_insert_default().clone()
    }

    /// Returns whether EXEC has been read.
    pub(crate) fn is_executing(&self) -> bool {
        matches!(self.stage, Stage::Executing { .. })
    }

    /// Marks the transaction as failed and drops its commands.
    pub(crate) fn fail(&mut self) {
        *self = Transaction {
            stage: Stage::Failed,
            ..Transaction::new(self.raft_keyspace.take())
        };
    }

    /// Queues a command. Copies the arguments, because slices would retain whole receive buffers
    /// until EXEC. Fails if the commands would exceed `max_bytes`.
    pub(crate) fn push(
        &mut self,
        name: Name,
        request: &Request,
        max_bytes: usize,
    ) -> Result<(), CommandError> {
        if self.has_failed() {
            return Ok(());
        }
        let args = &request.args;
        let length = args.iter().map(Bytes::len).sum();
        let bytes = length + args.len() * size_of::<Bytes>() + OVERHEAD_BYTES;
        if self.bytes + bytes > max_bytes {
            return Err(CommandError::LargeTransaction(max_bytes));
        }
        self.bytes += bytes;
        let mut buffer = BytesMut::with_capacity(length);
        args.iter().for_each(|arg| buffer.extend_from_slice(arg));
        let mut buffer = buffer.freeze();
        self.args
            .extend(args.iter().map(|arg| buffer.split_to(arg.len())));
        self.queue.push_back((name, args.len()));
        self.has_read |= is_read(name.spec());
        self.has_write |= is_write(name.spec());
        Ok(())
    }

    /// Returns whether the command `spec` reads while a queued one writes, or the reverse.
    pub(crate) fn would_read_and_write(&self, spec: &Spec) -> bool {
        self.has_write && is_read(spec) || self.has_read && is_write(spec)
    }

    /// Returns the names of the queued commands.
    pub(crate) fn names(&self) -> impl Iterator<Item = Name> {
        self.queue.iter().map(|(name, _)| *name)
    }

    /// Removes and returns all commands.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (Name, Vec<Bytes>)> {
        let commands = self.queue.drain(..);
        commands.map(|(name, count)| (name, self.args.drain(..count).collect()))
    }

    /// Returns the queued commands without removing them.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (Name, Vec<Bytes>)> {
        let mut args = self.args.iter().cloned();
        let commands = self.queue.iter();
        commands.map(move |(name, count)| (*name, args.by_ref().take(*count).collect()))
    }

    /// Returns the place for the replies to the commands that the Raft keyspace executes.
    pub(crate) fn expect_partial_replies(&mut self) -> Arc<PartialReplies> {
        let partial = Arc::new(PartialReplies::new(self.len()));
        self.partial.insert(partial).clone()
    }

    /// Returns whether the Raft keyspace has not committed its share of the commands. Call this
    /// once that request has completed.
    pub(crate) fn is_aborted(&self) -> bool {
        let partial = self.partial.as_ref();
        partial.is_some_and(|it| !it.is_committed())
    }

    /// Returns the reply to a command from [`Transaction::next`], if the Raft keyspace executed it.
    pub(crate) fn take_raft_reply(&self, name: Name) -> Option<Bytes> {
        let partial = self.partial.as_ref().filter(|_| name.spec().is_on_raft)?;
        partial.take_next()
    }

    /// Starts execution, after which [`Transaction::next`] returns the commands.
    pub(crate) fn start_execution(&mut self, is_silent: bool) {
        self.stage = Stage::Executing { is_silent };
    }

    /// Returns the next command to execute, and whether its reply is suppressed.
    pub(crate) fn next(&mut self) -> Option<(Name, Request, bool)> {
        let Stage::Executing { is_silent } = self.stage else {
            return None;
        };
        let (name, count) = self.queue.pop_front()?;
        let args = self.args.drain(..count).collect();
        Some((name, Request { args }, is_silent))
    }
}

/// Returns whether a command returns stored data. The count in the reply to a write is no read.
fn is_read(spec: &Spec) -> bool {
    spec.has_flag("readonly") || spec.name == GETEX
}

fn is_write(spec: &Spec) -> bool {
    spec.has_flag("write")
}

/// Returns whether a queued command may switch the connection of `user` to a keyspace for which
/// `matches` returns true.
pub(crate) fn may_select(
    users: &Configured,
    databases: &[String],
    user: impl FnOnce() -> String,
    name: Name,
    args: &[Bytes],
    matches: impl Fn(&str) -> bool,
) -> bool {
    // Considers all users, so that the reply reveals nothing about the named one.
    let by_login = || {
        let mut homes = users.home_keyspaces().peekable();
        let shared = homes.peek().and(databases.first());
        homes.chain(shared.map(String::as_str)).any(&matches)
    };
    match (name.spec().text, args) {
        ("select", [_, index]) => {
            let keyspace = select(index)
                .ok()
                .and_then(|index| users.database(databases, index, &user()));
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
    fn commands_are_returned_in_order_only_after_exec() {
        let mut transaction = Transaction::default();
        let requests = [request(&["SET", "a", ""]), request(&["GET", "a"])];
        transaction
            .push(Name::SET, &requests[0], usize::MAX)
            .unwrap();
        transaction
            .push(Name::GET, &requests[1], usize::MAX)
            .unwrap();
        assert_eq!(transaction.next(), None);
        assert!(transaction.bytes() > 6 && transaction.len() == 2);
        transaction.start_execution(false);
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
            let users = Configured::new([("ann".to_owned(), ann)].into(), Vec::new());
            let databases = ["default".to_owned()];
            may_select(
                &users,
                &databases,
                String::new,
                name,
                &request(words).args,
                |it| it == "strong",
            )
        };
        let (auth, hello) = (["AUTH", "bob", "pw"], ["HELLO", "3", "AUTH", "ann", "pw"]);
        assert!(may_select_strong(Some("strong"), Name::AUTH, &auth));
        assert!(may_select_strong(Some("strong"), Name::HELLO, &hello));
        assert!(!may_select_strong(Some("strong"), Name::HELLO, &hello[..2]));
        assert!(!may_select_strong(Some("orders"), Name::AUTH, &auth));
        assert!(!may_select_strong(None, Name::AUTH, &auth));
    }

    #[test]
    fn failed_transaction_keeps_no_commands() {
        let mut transaction = Transaction::default();
        let get = request(&["GET", "a"]);
        transaction.push(Name::GET, &get, usize::MAX).unwrap();
        transaction.fail();
        transaction.push(Name::GET, &get, usize::MAX).unwrap();
        assert!(transaction.has_failed());
        assert_eq!((transaction.len(), transaction.bytes()), (0, 0));
    }
}
