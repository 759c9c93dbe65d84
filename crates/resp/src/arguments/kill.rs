//! Parses the filters of CLIENT KILL.

use bytes::Bytes;

use crate::error::printable;
use crate::{CommandError, integer};

/// The filters of CLIENT KILL. A connection is closed if it matches all of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kill {
    /// The `CLIENT KILL ip:port` form, which replies OK, or an error if nothing matches, instead of
    /// a count.
    pub is_by_address: bool,
    /// ID: the client ID.
    pub id: Option<u64>,
    /// TYPE is `master` or `replica`, so no connection matches.
    pub is_of_absent_kind: bool,
    /// TYPE `pubsub` (`true`) or `normal` (`false`).
    pub is_subscriber: Option<bool>,
    /// USER: the authenticated user.
    pub user: Option<Bytes>,
    /// ADDR: the client's address.
    pub address: Option<Bytes>,
    /// LADDR: the local address that the client connected to.
    pub local_address: Option<Bytes>,
    /// MAXAGE: the connection is at least this many seconds old.
    pub min_age_s: Option<u64>,
    /// SKIPME: whether the calling connection is exempt.
    pub skips_me: bool,
}

impl Kill {
    /// Parses the arguments of CLIENT KILL.
    pub fn parse(args: &[Bytes]) -> Result<Kill, CommandError> {
        let mut kill = Kill {
            is_by_address: false,
            id: None,
            is_of_absent_kind: false,
            is_subscriber: None,
            user: None,
            address: None,
            local_address: None,
            min_age_s: None,
            skips_me: true,
        };
        if let [address] = args {
            kill.is_by_address = true;
            kill.address = Some(address.clone());
            kill.skips_me = false;
            return Ok(kill);
        }
        for pair in args.chunks(2) {
            let [option, value] = pair else {
                return Err(CommandError::Syntax);
            };
            kill.read(option, value)?;
        }
        Ok(kill)
    }

    fn read(&mut self, option: &[u8], value: &Bytes) -> Result<(), CommandError> {
        let is = |text: &str| option.eq_ignore_ascii_case(text.as_bytes());
        let value_is = |text: &str| value.eq_ignore_ascii_case(text.as_bytes());
        if is("ID") {
            let id = integer::parse(value).and_then(|id| u64::try_from(id).ok());
            self.id = Some(id.filter(|&id| id > 0).ok_or(CommandError::KillId)?);
        } else if is("TYPE") {
            self.is_subscriber = is_subscriber_type(value)?;
            self.is_of_absent_kind = self.is_subscriber.is_none();
        } else if is("USER") {
            self.user = Some(value.clone());
        } else if is("ADDR") {
            self.address = Some(value.clone());
        } else if is("LADDR") {
            self.local_address = Some(value.clone());
        } else if is("MAXAGE") {
            let age = integer::parse(value).ok_or(CommandError::KillAgeNotInteger)?;
            let age = u64::try_from(age).ok().filter(|age| *age > 0);
            self.min_age_s = Some(age.ok_or(CommandError::KillAge)?);
        } else if is("SKIPME") && (value_is("yes") || value_is("no")) {
            self.skips_me = value_is("yes");
        } else {
            return Err(CommandError::Syntax);
        }
        Ok(())
    }
}

/// Returns whether a client type is `pubsub` rather than `normal`; `None` for Redis's replication
/// types, which match no connection here. Fails for an unknown type.
pub(crate) fn is_subscriber_type(kind: &[u8]) -> Result<Option<bool>, CommandError> {
    let is = |text: &&str| kind.eq_ignore_ascii_case(text.as_bytes());
    if is(&"normal") || is(&"pubsub") {
        Ok(Some(is(&"pubsub")))
    } else if ["master", "replica", "slave"].iter().any(is) {
        Ok(None)
    } else {
        Err(CommandError::ClientKind(printable(kind)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    fn parse(line: &str) -> Result<Kill, String> {
        Kill::parse(&request(line).args).map_err(|error| error.to_string())
    }

    #[test]
    fn filters_match_redis() {
        let all = Kill::parse(&[]).unwrap();
        let given = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let by_address = Kill {
            is_by_address: true,
            address: given("1.2.3.4:5"),
            skips_me: false,
            ..all.clone()
        };
        assert_eq!(parse("1.2.3.4:5"), Ok(by_address));
        let several = Kill {
            id: Some(7),
            user: given("ann"),
            address: given("a:1"),
            local_address: given("b:2"),
            is_subscriber: Some(false),
            skips_me: false,
            ..all.clone()
        };
        assert_eq!(
            parse("id 7 user ann ADDR a:1 LAddr b:2 SKIPME no TYPE normal"),
            Ok(several)
        );
        let absent = Kill {
            is_of_absent_kind: true,
            ..all
        };
        assert_eq!(parse("TYPE Replica SKIPME yes"), Ok(absent));
        for (line, error) in [
            ("ID 0", "ERR client-id should be greater than 0"),
            ("ID x", "ERR client-id should be greater than 0"),
            ("TYPE foo", "ERR Unknown client type 'foo'"),
            ("MAXAGE 0", "ERR maxage should be greater than 0"),
            ("MAXAGE x", "ERR maxage is not an integer or out of range"),
            ("SKIPME maybe", "ERR syntax error"),
            ("FOO bar", "ERR syntax error"),
            ("ID 1 ADDR", "ERR syntax error"),
        ] {
            assert_eq!(parse(line), Err(error.to_owned()), "{line}");
        }
    }
}
