//! Builds Redis commands, and classifies them with the command table.

use bytes::{Bytes, BytesMut};
use rkv_messages::MAX_BODY;
use rkv_resp::frame::write_request;
use rkv_resp::{Reply, Spec, table};

use super::FromValue;
use super::value::{Value, to_result};
use crate::error::{Error, Result};

/// A Redis command with its arguments.
///
/// Arrays, vectors and tuples of up to eight [arguments](Arg) convert into a command:
///
/// ```
/// use rkv_client::redis::Command;
///
/// let command = Command::new("RPUSH").arg("numbers").args([1, 2]);
/// assert_eq!(command, ("RPUSH", "numbers", 1, 2).into());
/// assert_eq!(command, ["RPUSH", "numbers", "1", "2"].into());
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command(Vec<Bytes>);

impl Command {
    /// Creates a command without arguments.
    pub fn new(name: impl Arg) -> Command {
        Command(vec![name.to_arg()])
    }

    /// Appends an argument.
    #[must_use]
    pub fn arg(self, arg: impl Arg) -> Command {
        self.args([arg])
    }

    /// Appends several arguments.
    #[must_use]
    pub fn args(mut self, args: impl IntoIterator<Item = impl Arg>) -> Command {
        self.0.extend(args.into_iter().map(|arg| arg.to_arg()));
        self
    }

    /// Returns the command's row in the table, or `None` if the command is unknown or incomplete.
    fn spec(&self) -> Option<&'static Spec> {
        let spec = table::resolve(&self.0).ok();
        spec.filter(|spec| spec.takes(self.0.len()))
    }

    /// Fails if the command is empty or only changes the state of its connection.
    pub(super) fn check(&self) -> Result<()> {
        if self.0.is_empty() {
            return Err(Error::invalid("bad_command", "a command needs a name"));
        }
        let name = self.spec().map_or("", |spec| spec.text);
        let remedy = match name {
            "multi" | "exec" | "discard" | "watch" | "unwatch" => {
                "use Redis::transaction or Redis::watch"
            }
            "subscribe" | "psubscribe" | "ssubscribe" | "unsubscribe" | "punsubscribe"
            | "sunsubscribe" => "use Redis::subscribe, psubscribe or ssubscribe",
            "select" | "rkv.use" => "use Client::keyspace",
            "auth" => "use Builder::user",
            "hello" | "reset" | "quit" | "client|reply" => "the client manages its connections",
            _ => return Ok(()),
        };
        let name = name.replace('|', " ").to_ascii_uppercase();
        let message = format!("{name} cannot be sent as a command; {remedy}");
        Err(Error::invalid("bad_command", message))
    }

    /// Returns whether the command waits for a timeout of its own.
    fn may_block(&self, spec: &Spec) -> bool {
        let first_option = match spec.text {
            "xread" => 1,
            "xreadgroup" if self.0[1].eq_ignore_ascii_case(b"group") => 4,
            name => return name == "wait" || spec.has_flag("blocking"),
        };
        let options = self.0.iter().skip(first_option);
        let mut options = options.take_while(|it| !it.eq_ignore_ascii_case(b"streams"));
        options.any(|it| it.eq_ignore_ascii_case(b"block"))
    }

    /// Returns whether the command can write something and still reply with an error.
    fn can_fail_partly(&self) -> bool {
        match self.spec().map_or("", |spec| spec.text) {
            "eval" | "evalsha" | "fcall" => true,
            // A quorum keyspace writes each key separately.
            "mset" => self.0.len() > 3,
            "del" | "unlink" => self.0.len() > 2,
            // The handler of a custom command may make several calls.
            _ => self.0.first().is_some_and(|name| {
                str::from_utf8(name).is_ok_and(rkv_resp::custom::is_valid_name)
            }),
        }
    }
}

/// An argument of a [`Command`]: a string, bytes or a number.
pub trait Arg {
    /// Returns the bytes to send.
    fn to_arg(&self) -> Bytes;
}

macro_rules! args_from {
    ($convert:expr; $($type:ty),*) => {
        $(impl Arg for $type {
            fn to_arg(&self) -> Bytes {
                $convert(self)
            }
        })*
    };
}

fn copied(bytes: &(impl AsRef<[u8]> + ?Sized)) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

fn decimal(number: &impl ToString) -> Bytes {
    number.to_string().into()
}

args_from!(copied; str, String, [u8], Vec<u8>);
args_from!(Bytes::clone; Bytes);
args_from!(decimal; i8, i16, i32, i64, i128, isize, u8, u16, u32, u64, u128, usize, f32, f64);

impl<const N: usize> Arg for [u8; N] {
    fn to_arg(&self) -> Bytes {
        copied(self)
    }
}

impl<A: Arg + ?Sized> Arg for &A {
    fn to_arg(&self) -> Bytes {
        A::to_arg(self)
    }
}

impl<A: Arg> From<&[A]> for Command {
    fn from(args: &[A]) -> Command {
        Command(Vec::new()).args(args)
    }
}

impl<A: Arg, const N: usize> From<[A; N]> for Command {
    fn from(args: [A; N]) -> Command {
        Command::from(&args[..])
    }
}

impl<A: Arg> From<Vec<A>> for Command {
    fn from(args: Vec<A>) -> Command {
        Command::from(&args[..])
    }
}

/// Implements the conversion for the tuple of these types and for each shorter one.
macro_rules! from_tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Arg, $($rest: Arg),*> From<($first, $($rest),*)> for Command {
            #[allow(non_snake_case, reason = "the types also name their values")]
            fn from(($first, $($rest),*): ($first, $($rest),*)) -> Command {
                Command(vec![$first.to_arg(), $($rest.to_arg()),*])
            }
        }
        from_tuples!($($rest)*);
    };
}

from_tuples!(A B C D E F G H);

/// Encoded commands that are sent together.
#[derive(Default)]
pub(super) struct Input {
    pub(super) bytes: Bytes,
    /// The key that selects the node. `None` if any node is as good.
    pub(super) key: Option<Bytes>,
    /// Whether sending the commands twice has no further effect.
    pub(super) is_repeatable: bool,
    /// The keys of the commands that may write, except for blocking ones. The client's next write
    /// may be the one that such a command waits for.
    pub(super) written_keys: Vec<Bytes>,
    pub(super) may_block: bool,
    /// For each command, whether it can write something and still fail.
    can_fail_partly: Vec<bool>,
}

impl Input {
    /// Encodes a caller's commands. Fails if one cannot be sent, or if they are too large.
    pub(super) fn of(commands: &[Command]) -> Result<Input> {
        commands.iter().try_for_each(Command::check)?;
        Input::unchecked(commands)
    }

    /// Like [`Input::of`], but accepts commands that change the state of the connection.
    pub(super) fn unchecked(commands: &[Command]) -> Result<Input> {
        let mut bytes = BytesMut::new();
        let mut input = Input::default().routing_only();
        for command in commands {
            write_request(&command.0, &mut bytes);
            input.can_fail_partly.push(command.can_fail_partly());
            // A newer node may know a command that this table lacks.
            let Some(spec) = command.spec() else {
                input.is_repeatable = false;
                continue;
            };
            let sets_up = matches!(
                spec.text,
                "multi" | "watch" | "subscribe" | "psubscribe" | "ssubscribe"
            );
            let is_repeatable = sets_up || spec.has_flag("readonly");
            input.is_repeatable &= is_repeatable;
            input.may_block |= command.may_block(spec);
            if !is_repeatable && !input.may_block {
                let keys = spec.layout.keys_of(&command.0);
                input.written_keys.extend(keys.into_iter().cloned());
            }
            if input.key.is_none() {
                input.key = spec.layout.keys_of(&command.0).first().copied().cloned();
            }
        }
        if bytes.len() > MAX_BODY {
            let size = bytes.len();
            let message = format!("the commands have {size} bytes; the maximum is {MAX_BODY}");
            return Err(Error::invalid("value_too_large", message));
        }
        input.bytes = bytes.freeze();
        Ok(input)
    }

    /// Returns an empty input that selects the same node.
    pub(super) fn routing_only(&self) -> Input {
        Input {
            key: self.key.clone(),
            is_repeatable: true,
            ..Input::default()
        }
    }

    /// Returns the number of commands.
    pub(super) fn len(&self) -> usize {
        self.can_fail_partly.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Converts a reply to the caller's type.
    pub(super) fn convert<T: FromValue>(&self, value: Value) -> Result<T> {
        T::from_value(value).map_err(|error| match self.is_repeatable {
            true => error,
            false => error.after_write(),
        })
    }

    /// Returns whether these are writes, and their replies show that none was applied.
    pub(super) fn was_rejected(&self, replies: &[Reply]) -> bool {
        let is_rejection = |(reply, partly): (&Reply, &bool)| {
            matches!(reply, Reply::Error(_))
                && to_result(reply.clone(), *partly).is_err_and(|it| !it.was_maybe_applied())
        };
        !self.is_repeatable && replies.iter().zip(&self.can_fail_partly).all(is_rejection)
    }

    /// Converts the replies to these commands.
    pub(super) fn results(&self, replies: Vec<Reply>) -> Vec<Result<Value>> {
        let all = replies.into_iter().zip(&self.can_fail_partly);
        all.map(|(reply, partly)| to_result(reply, *partly))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_read_is_exempt_from_the_timeout_only_with_block() {
        for (line, expected) in [
            ("XREAD STREAMS block 0", false),
            ("XREAD COUNT 1 block 0 STREAMS s 0", true),
            ("XREADGROUP GROUP block c STREAMS s >", false),
            ("XREADGROUP GROUP streams c BLOCK 0 STREAMS s >", true),
            ("BLPOP list 0", true),
        ] {
            let input = Input::of(&[Vec::from_iter(line.split(' ')).into()]).unwrap();
            assert_eq!(input.may_block, expected, "{line}");
        }
    }
}
