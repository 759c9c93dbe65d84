//! The replies to Redis commands.

use bytes::Bytes;
use rkv_resp::Reply;

use super::FromValue;
use crate::error::{Error, Result};

/// The reply to a Redis command, in the types of RESP2. A map is an array of alternating keys and
/// values, and a floating-point number is text.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// No value, such as that of a missing key.
    Nil,
    /// An integer.
    Int(i64),
    /// A string.
    Bytes(Bytes),
    /// A status, such as `OK`.
    Status(String),
    /// An array.
    Array(Vec<Value>),
    /// An error within an array, which a script can return.
    Error(String),
}

impl Value {
    /// [Converts](FromValue) the reply to `T`, or fails with [`Error::Value`]. Use it for the
    /// results of pipelines, transactions and scripts. The error says nothing about the command,
    /// which has run.
    pub fn parse<T: FromValue>(self) -> Result<T> {
        T::from_value(self)
    }

    /// Returns whether this is [`Value::Nil`].
    pub fn is_nil(&self) -> bool {
        *self == Value::Nil
    }

    /// Returns an integer, or a string that is one.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(number) => Some(*number),
            _ => self.as_str()?.parse().ok(),
        }
    }

    /// Returns an integer, or a string that is a number.
    pub fn as_float(&self) -> Option<f64> {
        match self {
            Value::Int(number) => Some(*number as f64),
            _ => self.as_str()?.parse().ok(),
        }
    }

    /// Returns a string or a status.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Bytes(bytes) => Some(bytes),
            Value::Status(text) => Some(text.as_bytes()),
            _ => None,
        }
    }

    /// Returns a status, or a string that is valid UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()?).ok()
    }

    /// Returns the elements of an array.
    pub fn as_array(&self) -> Option<&[Value]> {
        match self {
            Value::Array(elements) => Some(elements),
            _ => None,
        }
    }

    fn of(reply: Reply) -> Value {
        match reply {
            Reply::Integer(number) => Value::Int(number),
            Reply::Bulk(bytes) => Value::Bytes(bytes),
            Reply::Simple(text) => Value::Status(text.into_owned()),
            Reply::Error(text) => Value::Error(text.into_owned()),
            Reply::Array(elements) => Value::Array(elements.into_iter().map(Value::of).collect()),
            // A tunnel uses RESP2, which has no other types than nulls.
            _ => Value::Nil,
        }
    }
}

/// Converts a reply. `can_fail_partly` is set for a command that may have written something before
/// it failed. Only the codes that reject a command as a whole then show that it has not.
pub(super) fn to_result(reply: Reply, can_fail_partly: bool) -> Result<Value> {
    let Reply::Error(text) = reply else {
        return Ok(Value::of(reply));
    };
    let message = text.into_owned();
    let code = message.split(' ').next().unwrap_or_default().to_owned();
    Err(match code.as_str() {
        "UNKNOWN" => Error::Unknown(message),
        "NOPERM" => Error::invalid("no_permission", message),
        "LOADING" if message.contains("shutting down") => Error::Again {
            reason: "draining".to_owned(),
            message,
        },
        "LOADING" => Error::NoLeader,
        _ if can_fail_partly => Error::Redis {
            code,
            message,
            maybe_applied: true,
        },
        "TRYAGAIN" | "CLUSTERDOWN" | "NOREPLICAS" | "BUSY" | "OOM" => Error::Again {
            reason: code.to_ascii_lowercase(),
            message,
        },
        _ => Error::Redis {
            code,
            message,
            maybe_applied: false,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_retryable_only_if_nothing_was_applied() {
        let classify = |text: &'static str, can_fail_partly| {
            let error = to_result(Reply::error(text), can_fail_partly).unwrap_err();
            (error.is_retryable(), error.was_maybe_applied())
        };
        for text in ["TRYAGAIN later", "BUSY now"] {
            assert_eq!(classify(text, false), (true, false));
            assert_eq!(classify(text, true), (false, true));
        }
        assert_eq!(classify("UNKNOWN 1 of 2", false), (false, true));
        assert_eq!(classify("WRONGTYPE no", false), (false, false));
    }
}
