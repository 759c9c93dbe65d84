//! Argument parsers for connection commands: HELLO, AUTH, SELECT and CLIENT.

use bytes::Bytes;

use crate::arguments::kill::is_subscriber_type;
use crate::error::printable;
use crate::{CommandError, Protocol, integer};

/// The options of HELLO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hello {
    /// The protocol to use, starting with the reply to HELLO. `None` keeps the current one.
    pub protocol: Option<Protocol>,
    /// The AUTH option.
    pub credentials: Option<Credentials>,
    /// The SETNAME option. An empty name clears the connection's name.
    pub name: Option<Bytes>,
}

/// A username and password. The `Debug` output redacts both.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// `None` if only a password was given, which means the user `default`.
    pub user: Option<Bytes>,
    /// The password.
    pub password: Bytes,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credentials(***)")
    }
}

/// The argument of CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// Send replies, starting with the reply to this command.
    On,
    /// Suppress replies, starting with the reply to this command.
    Off,
    /// Suppress the replies to this command and the next.
    Skip,
}

/// Which connections CLIENT LIST shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientFilter {
    /// All connections.
    All,
    /// The connections with these IDs.
    Ids(Vec<u64>),
    /// The connections that have subscriptions (`true`) or have none (`false`).
    Subscribed(bool),
    /// No connections: the filter names one of Redis's replication types.
    None,
}

/// The attribute that CLIENT SETINFO sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attribute {
    /// LIB-NAME
    LibraryName,
    /// LIB-VER
    LibraryVersion,
}

/// Parses the arguments of HELLO.
pub fn hello(args: &[Bytes]) -> Result<Hello, CommandError> {
    let mut hello = Hello::default();
    let Some((version, mut options)) = args.split_first() else {
        return Ok(hello);
    };
    hello.protocol = match integer::parse(version) {
        Some(2) => Some(Protocol::Resp2),
        Some(3) => Some(Protocol::Resp3),
        Some(_) => return Err(CommandError::NoProtocol),
        None => return Err(CommandError::ProtocolNotInteger),
    };
    while let Some(option) = options.first() {
        options = match options {
            [_, user, password, rest @ ..] if option.eq_ignore_ascii_case(b"AUTH") => {
                hello.credentials = Some(Credentials {
                    user: Some(user.clone()),
                    password: password.clone(),
                });
                rest
            }
            [_, name, rest @ ..] if option.eq_ignore_ascii_case(b"SETNAME") => {
                hello.name = Some(client_name(name)?);
                rest
            }
            _ => return Err(CommandError::HelloOption(printable(option))),
        };
    }
    Ok(hello)
}

/// Parses the arguments of AUTH.
pub fn auth(args: &[Bytes]) -> Result<Credentials, CommandError> {
    match args {
        [password] => Ok(Credentials {
            user: None,
            password: password.clone(),
        }),
        [user, password] => Ok(Credentials {
            user: Some(user.clone()),
            password: password.clone(),
        }),
        _ => Err(CommandError::Syntax),
    }
}

/// Parses the database index of SELECT.
pub fn select(index: &[u8]) -> Result<usize, CommandError> {
    let index = integer::parse(index).ok_or(CommandError::NotInteger)?;
    usize::try_from(index).map_err(|_| CommandError::DbIndex)
}

/// Validates the argument of CLIENT SETNAME. Only printable ASCII without spaces is allowed,
/// because CLIENT LIST uses spaces and newlines as separators.
pub fn client_name(name: &Bytes) -> Result<Bytes, CommandError> {
    if is_printable(name) {
        Ok(name.clone())
    } else {
        Err(CommandError::ClientName)
    }
}

fn is_printable(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// Parses the arguments of CLIENT SETINFO.
pub fn client_info(attribute: &[u8], value: &[u8]) -> Result<Attribute, CommandError> {
    let is = |text: &str| attribute.eq_ignore_ascii_case(text.as_bytes());
    let (name, attribute) = if is("LIB-NAME") {
        ("lib-name", Attribute::LibraryName)
    } else if is("LIB-VER") {
        ("lib-ver", Attribute::LibraryVersion)
    } else {
        return Err(CommandError::ClientOption(printable(attribute)));
    };
    if is_printable(value) {
        Ok(attribute)
    } else {
        Err(CommandError::ClientInfo(name))
    }
}

/// Parses the arguments of CLIENT LIST.
pub fn client_filter(args: &[Bytes]) -> Result<ClientFilter, CommandError> {
    match args {
        [] => Ok(ClientFilter::All),
        [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => {
            Ok(is_subscriber_type(kind)?.map_or(ClientFilter::None, ClientFilter::Subscribed))
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let id = |id: &Bytes| integer::parse(id).and_then(|id| u64::try_from(id).ok());
            ids.iter()
                .map(id)
                .collect::<Option<Vec<u64>>>()
                .map(ClientFilter::Ids)
                .ok_or(CommandError::ClientId)
        }
        _ => Err(CommandError::Syntax),
    }
}

/// Parses the argument of CLIENT REPLY.
pub fn reply_mode(mode: &[u8]) -> Result<ReplyMode, CommandError> {
    let modes = [
        ("ON", ReplyMode::On),
        ("OFF", ReplyMode::Off),
        ("SKIP", ReplyMode::Skip),
    ];
    let named = modes
        .into_iter()
        .find(|(text, _)| mode.eq_ignore_ascii_case(text.as_bytes()));
    named.map(|(_, mode)| mode).ok_or(CommandError::Syntax)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    #[test]
    fn hello_parses_protocol_credentials_and_name() {
        let of = |line: &str| hello(&request(line).args);
        assert_eq!(of(""), Ok(Hello::default()));
        let expected = Hello {
            protocol: Some(Protocol::Resp3),
            credentials: Some(Credentials {
                user: Some("a".into()),
                password: "b".into(),
            }),
            name: Some("c".into()),
        };
        assert_eq!(of("3 AUTH a b setname c"), Ok(expected));
        assert_eq!(
            hello(&["3".into(), "setname".into(), "a\n".into()]),
            Err(CommandError::ClientName)
        );
    }

    #[test]
    fn errors_match_redis() {
        // The texts come from redis-server 7.0.15, and from 7.2 for SETINFO.
        let of_hello = |line: &str| hello(&request(line).args).unwrap_err().to_string();
        for (line, expected) in [
            ("4", "NOPROTO unsupported protocol version"),
            (
                "x",
                "ERR Protocol version is not an integer or out of range",
            ),
            ("3 auth a", "ERR Syntax error in HELLO option 'auth'"),
            ("3 foo", "ERR Syntax error in HELLO option 'foo'"),
        ] {
            assert_eq!(of_hello(line), expected, "{line}");
        }
        let of_list = |line: &str| client_filter(&request(line).args).unwrap_err().to_string();
        for (line, expected) in [
            ("type foo", "ERR Unknown client type 'foo'"),
            ("id x", "ERR Invalid client ID"),
            ("foo", "ERR syntax error"),
        ] {
            assert_eq!(of_list(line), expected, "{line}");
        }
        assert_eq!(auth(&request("a b c").args), Err(CommandError::Syntax));
        assert_eq!(select(b"x"), Err(CommandError::NotInteger));
        assert_eq!(select(b"-1"), Err(CommandError::DbIndex));
        assert_eq!(reply_mode(b"foo"), Err(CommandError::Syntax));
        assert_eq!(client_name(&"a b".into()), Err(CommandError::ClientName));
        assert_eq!(
            client_info(b"lib-name", b"a b"),
            Err(CommandError::ClientInfo("lib-name"))
        );
        assert_eq!(
            client_info(b"foo", b"b"),
            Err(CommandError::ClientOption("foo".into()))
        );
    }

    #[test]
    fn debug_output_redacts_passwords() {
        let text = format!("{:?}", hello(&request("3 auth me hunter2").args));
        assert!(!text.contains("hunter2"));
    }
}
