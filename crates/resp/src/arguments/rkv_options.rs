//! Parses the options of the `RKV.` commands.
//!
//! The quorum layer, not this parser, checks that n, r and w are consistent. Unlike in Redis, a
//! repeated option is an error, and errors name the option and show the command's usage.

use bytes::Bytes;

use crate::error::printable;
use crate::{CommandError, Name, integer};

const GET: Name = Name::of("rkv.get");
const PUT: Name = Name::of("rkv.put");
const DELETE: Name = Name::of("rkv.delete");

/// The options of an `RKV.` command. `None` means the keyspace's default. Each command accepts the
/// options listed in its table row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Options {
    /// N: use the first n replicas of the preference list.
    pub n: Option<u32>,
    /// R: the number of replies that a read waits for.
    pub r: Option<u32>,
    /// W: the number of acknowledgements that a write waits for.
    pub w: Option<u32>,
    /// PR: the number of read replies that must come from primary replicas.
    pub pr: Option<u32>,
    /// PW: the number of write acknowledgements that must come from primary replicas.
    pub pw: Option<u32>,
    /// TIMEOUT: always positive.
    pub timeout_ms: Option<u64>,
    /// CONTEXT: the causal context returned by an earlier RKV.GET.
    pub context: Option<Bytes>,
    /// EXCEPT: the context of the siblings that an earlier RKV.GET has returned.
    pub except: Option<Bytes>,
    /// KEYSPACE: the name of a keyspace to use instead of the connection's.
    pub keyspace: Option<Bytes>,
}

impl Options {
    /// Parses the arguments after the key and value.
    pub fn parse(name: Name, options: &[Bytes]) -> Result<Options, CommandError> {
        let mut parsed = Options::default();
        for pair in options.chunks(2) {
            let wrong = || CommandError::Usage {
                option: printable(&pair[0]),
                usage: format!(
                    "{} {}",
                    name.spec().text.to_ascii_uppercase(),
                    name.spec().usage
                ),
            };
            let [option, value] = pair else {
                return Err(wrong());
            };
            let recognized = ALL
                .into_iter()
                .find(|recognized| option.eq_ignore_ascii_case(recognized.text().as_bytes()));
            match recognized {
                Some(recognized) if recognized.is_for(name) && !recognized.is_in(&parsed) => {
                    recognized.read(value, &mut parsed)?
                }
                _ => return Err(wrong()),
            }
        }
        Ok(parsed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OptionName {
    N,
    R,
    W,
    Pr,
    Pw,
    Timeout,
    Context,
    Except,
    Keyspace,
}

const ALL: [OptionName; 9] = [
    OptionName::N,
    OptionName::R,
    OptionName::W,
    OptionName::Pr,
    OptionName::Pw,
    OptionName::Timeout,
    OptionName::Context,
    OptionName::Except,
    OptionName::Keyspace,
];

impl OptionName {
    fn text(self) -> &'static str {
        match self {
            OptionName::N => "N",
            OptionName::R => "R",
            OptionName::W => "W",
            OptionName::Pr => "PR",
            OptionName::Pw => "PW",
            OptionName::Timeout => "TIMEOUT",
            OptionName::Context => "CONTEXT",
            OptionName::Except => "EXCEPT",
            OptionName::Keyspace => "KEYSPACE",
        }
    }

    fn is_for(self, name: Name) -> bool {
        match self {
            OptionName::R | OptionName::Pr | OptionName::Except => name == GET,
            OptionName::W | OptionName::Pw | OptionName::Context => matches!(name, PUT | DELETE),
            OptionName::N | OptionName::Timeout => matches!(name, GET | PUT | DELETE),
            OptionName::Keyspace => true,
        }
    }

    fn is_in(self, options: &Options) -> bool {
        match self {
            OptionName::N => options.n.is_some(),
            OptionName::R => options.r.is_some(),
            OptionName::W => options.w.is_some(),
            OptionName::Pr => options.pr.is_some(),
            OptionName::Pw => options.pw.is_some(),
            OptionName::Timeout => options.timeout_ms.is_some(),
            OptionName::Context => options.context.is_some(),
            OptionName::Except => options.except.is_some(),
            OptionName::Keyspace => options.keyspace.is_some(),
        }
    }

    fn read(self, value: &Bytes, into: &mut Options) -> Result<(), CommandError> {
        let count = || {
            let number = integer::parse(value).and_then(|number| u32::try_from(number).ok());
            number.ok_or(CommandError::NotInteger).map(Some)
        };
        match self {
            OptionName::N => into.n = count()?,
            OptionName::R => into.r = count()?,
            OptionName::W => into.w = count()?,
            OptionName::Pr => into.pr = count()?,
            OptionName::Pw => into.pw = count()?,
            OptionName::Timeout => {
                let ms = integer::parse(value)
                    .and_then(|ms| u64::try_from(ms).ok())
                    .filter(|&ms| ms > 0);
                into.timeout_ms = Some(ms.ok_or(CommandError::NotTimeout)?);
            }
            OptionName::Context => into.context = Some(value.clone()),
            OptionName::Except => into.except = Some(value.clone()),
            OptionName::Keyspace => into.keyspace = Some(value.clone()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    fn parse(name: Name, options: &str) -> Result<Options, CommandError> {
        Options::parse(name, &request(options).args)
    }

    #[test]
    fn each_command_accepts_only_its_options() {
        assert_eq!(parse(PUT, ""), Ok(Options::default()));
        assert_eq!(
            parse(PUT, "n 3 W 2 Pw 1 TIMEOUT 250 CONTEXT abc KEYSPACE users"),
            Ok(Options {
                n: Some(3),
                w: Some(2),
                pw: Some(1),
                timeout_ms: Some(250),
                context: Some("abc".into()),
                keyspace: Some("users".into()),
                ..Options::default()
            })
        );
        assert_eq!(
            parse(GET, "R 0 PR 4294967295"),
            Ok(Options {
                r: Some(0),
                pr: Some(u32::MAX),
                ..Options::default()
            })
        );
        for (name, options) in [
            (PUT, "R 1"),
            (GET, "W 1"),
            (GET, "CONTEXT c"),
            (DELETE, "PR 1"),
            (Name::of("rkv.replicas"), "N 1"),
            (PUT, "W"),
            (PUT, "W 1 W 2"),
            (PUT, "FOO 1"),
        ] {
            assert!(
                matches!(parse(name, options), Err(CommandError::Usage { .. })),
                "{options}"
            );
        }
        for options in ["W x", "W -1", "W 4294967296", "W 01"] {
            assert_eq!(parse(PUT, options), Err(CommandError::NotInteger));
        }
        for options in ["TIMEOUT 0", "TIMEOUT -1", "TIMEOUT soon"] {
            assert_eq!(parse(PUT, options), Err(CommandError::NotTimeout));
        }
    }

    #[test]
    fn errors_show_the_usage() {
        assert_eq!(
            parse(Name::of("rkv.replicas"), "W 1")
                .unwrap_err()
                .to_string(),
            "ERR syntax error at 'W', usage: RKV.REPLICAS key [KEYSPACE k]"
        );
    }
}
