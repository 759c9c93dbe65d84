//! The arguments of a request, as passed to a command handler.
//!
//! Commands with more complex arguments have parsers in sibling modules, which return Redis's error
//! texts.

pub mod connection;
pub mod expire;
pub mod kill;
pub mod node;
pub mod range;
pub mod rkv_options;
pub mod scan;
pub mod set;
pub mod slot;

use bytes::Bytes;

use crate::frame::Args;
use crate::{CommandError, Name, Request, integer};

/// The arguments of a request for a known command. As in Redis, index 0 is the command name and
/// index 1 the subcommand name, if any. Keys and values are slices of the receive buffer (see
/// [`crate::frame`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arguments {
    name: Name,
    args: Args,
}

impl Arguments {
    /// Wraps a request that [`crate::command::find`] has resolved to `name`.
    pub fn new(name: Name, request: Request) -> Arguments {
        Arguments {
            name,
            args: request.args,
        }
    }

    /// Returns the command.
    pub fn name(&self) -> Name {
        self.name
    }

    /// Returns all arguments, including the command name.
    pub fn all(&self) -> &[Bytes] {
        &self.args
    }

    /// Returns the arguments from index `at` onwards.
    pub fn from(&self, at: usize) -> &[Bytes] {
        self.args.get(at..).unwrap_or(&[])
    }

    /// Moves out the argument at `at`. Fails with an arity error if it is missing, which the arity
    /// check normally rules out.
    pub fn take(&mut self, at: usize) -> Result<Bytes, CommandError> {
        match self.args.get_mut(at) {
            Some(arg) => Ok(std::mem::take(arg)),
            None => Err(self.wrong_number()),
        }
    }

    /// Moves out the arguments from index `at` onwards, and drops the others.
    pub fn rest(&mut self, at: usize) -> Args {
        std::mem::take(&mut self.args)
            .into_iter()
            .skip(at)
            .collect()
    }

    /// Parses the argument at `at` as an integer.
    pub fn integer(&self, at: usize) -> Result<i64, CommandError> {
        let arg = self.args.get(at).ok_or_else(|| self.wrong_number())?;
        integer::parse(arg).ok_or(CommandError::NotInteger)
    }

    /// Returns the arity error, for argument counts that the table's arity cannot express.
    pub fn wrong_number(&self) -> CommandError {
        CommandError::WrongArity(self.name.spec().text)
    }
}
