//! The ACL users of the peer listener, and the authorisation of their requests.
//!
//! ACL rules name Redis commands, so each request of a Rust client is checked as its equivalent:
//!
//! | request | checked as |
//! |---|---|
//! | get, put, delete; also stale and sibling variants | `GET`, `SET`, `DEL` |
//! | command on a Raft keyspace | that command; compare-and-swap and locks as `SET ... GET` |
//! | batch | the get or put of each key, when it is executed |
//! | scan | `SCAN` |
//! | Redis command | that command, by the Redis front end |
//! | query of a Raft-backed machine | `FCALL_RO`, with the machine's name as the keyspace |
//! | any other call of a machine or service | `FCALL`, likewise |
//! | coverage call | `FCALL_RO` on all keys, likewise |
//! | list the keys of a machine | `SCAN` |
//! | command on all keys of a machine | `FCALL`, with access to every key |
//! | list keyspaces or their shards, get a policy | `DBSIZE` |
//! | create or register a keyspace, set a policy | `CONFIG SET` |
//! | deregister a keyspace | `CONFIG SET` and `FLUSHDB` |
//! | inspect its Raft groups | `DBSIZE` |
//! | change their options or members, force an election | `CONFIG SET` |
//! | transfer the leadership of a machine | `FAILOVER` |
//!
//! Every user may read the routing table. A request that cannot be decoded is denied.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use rkv_messages::batch::{BATCH_SERVICE, SCAN_SERVICE, ScanRequest};
use rkv_messages::machine::{MachineRequest, opaque};
use rkv_messages::machine_keys::KeysRequest;
use rkv_messages::raft_control::STATUS_VERB;
use rkv_messages::request::{Request, STALE_GET, STRONG_SERVICE, keyspace_command_args};
use rkv_messages::service::{ServiceOp, ServiceRequest, VNODES_SERVICE, unpack};
use rkv_messages::siblings::{SIBLINGS_SERVICE, SiblingsOp, SiblingsRequest};
use rkv_messages::tunnel::TUNNEL_SERVICE;
use rkv_resp::Reply;
use rkv_resp::acl::{Account, Denied, Rules};
use rkv_ring::keyspace::DEFAULT_NAME;
pub use rkv_wire::login::LoginScope;
use rkv_wire::login::{PasswordDigest, Verifier, password_digest};

/// The users that Rust clients may log in as.
#[derive(Clone, Default)]
pub struct Users {
    /// The accounts, by user name. One that is disabled or has no password cannot log in.
    pub accounts: BTreeMap<String, Account>,
    /// The addresses from which they may log in.
    pub scope: LoginScope,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Users({:?}, {:?})", self.accounts.keys(), self.scope)
    }
}

impl Users {
    /// Returns the part that the handshake needs.
    pub(crate) fn verifier(&self) -> Verifier {
        let enabled = self.accounts.iter().filter(|(_, account)| !account.is_off);
        let digests = enabled.map(|(name, account)| (name.clone(), password_digests(account)));
        Verifier {
            digests: digests.collect(),
            scope: self.scope,
        }
    }

    /// Checks a request of `user`. `is_raft_machine` returns whether a name is that of a
    /// Raft-backed machine. The error is the message for the client.
    pub(crate) fn authorize(
        &self,
        user: &str,
        request: &Request,
        body: &Bytes,
        is_raft_machine: impl FnOnce(&str) -> bool,
    ) -> Result<(), String> {
        let account = self.accounts.get(user);
        let account =
            account.ok_or_else(|| format!("NOPERM user '{user}' is unknown or revoked"))?;
        let Some(rules) = &account.rules else {
            return Ok(());
        };
        let (keyspace, command) = match request {
            Request::Ring => return Ok(()),
            Request::Get { keyspace, key, .. } => (keyspace.clone(), Equivalent::Get(key)),
            Request::Put { keyspace, key, .. } => (keyspace.clone(), Equivalent::Set(key)),
            Request::Delete { keyspace, key, .. } => (keyspace.clone(), Equivalent::Del(key)),
            Request::Custom { service, .. }
                if service == BATCH_SERVICE || service == TUNNEL_SERVICE =>
            {
                return Ok(());
            }
            Request::Custom {
                service, command, ..
            } if service == SCAN_SERVICE => {
                let scan: ScanRequest =
                    rkv_ring::msgpack::from_slice(command).map_err(|_| undecodable())?;
                (scan.keyspace, Equivalent::Scan)
            }
            Request::Custom {
                service, command, ..
            } if service == STRONG_SERVICE => {
                return authorize_strong(rules, &String::from_utf8_lossy(command), body);
            }
            Request::Custom {
                service,
                key,
                command,
            } if service == SIBLINGS_SERVICE => {
                let siblings: SiblingsRequest =
                    rkv_ring::msgpack::from_slice(command).map_err(|_| undecodable())?;
                let command = match siblings.deed {
                    SiblingsOp::Get => Equivalent::Get(key),
                    SiblingsOp::Put => Equivalent::Set(key),
                    SiblingsOp::Delete => Equivalent::Del(key),
                };
                (siblings.keyspace, command)
            }
            Request::Custom {
                service,
                key,
                command,
            } if service == VNODES_SERVICE => return authorize_service(rules, key, command),
            Request::Custom {
                service,
                key,
                command,
            } => {
                let call = if command.is_empty() { body } else { command };
                // Any other service gives the bytes its own meaning, so they may be a write.
                let call = is_raft_machine(service).then_some(call);
                let command = match call.and_then(opaque) {
                    Some(
                        MachineRequest::Read(_)
                        | MachineRequest::Stale(_)
                        | MachineRequest::Leader(()),
                    ) => Equivalent::FcallRo(key),
                    Some(MachineRequest::HandOver(_)) => Equivalent::Failover,
                    Some(MachineRequest::Write(_)) => Equivalent::Fcall(key),
                    None => match call.and_then(|call| KeysRequest::decode(call)) {
                        Some(KeysRequest::ReadExisting { .. }) => Equivalent::FcallRo(key),
                        Some(KeysRequest::List(_)) => Equivalent::Scan,
                        Some(KeysRequest::WriteAll { .. }) => Equivalent::FcallOnAllKeys,
                        None => Equivalent::Fcall(key),
                    },
                };
                (Some(service.clone()), command)
            }
        };
        command.check(rules, keyspace.as_deref().unwrap_or(DEFAULT_NAME))
    }
}

fn password_digests(account: &Account) -> Vec<PasswordDigest> {
    let passwords = account.passwords.iter();
    let digests = passwords.map(|it| password_digest(it.as_bytes()));
    digests
        .chain(account.password_hashes.iter().copied())
        .collect()
}

/// The Redis command that a request is checked as, with its key.
enum Equivalent<'a> {
    Get(&'a Bytes),
    Set(&'a Bytes),
    SetGet(&'a Bytes),
    Del(&'a Bytes),
    Fcall(&'a Bytes),
    FcallRo(&'a Bytes),
    FcallOnAllKeys,
    Scan,
    DbSize,
    FlushDb,
    ConfigSet,
    Failover,
}

impl Equivalent<'_> {
    fn check(&self, rules: &Rules, keyspace: &str) -> Result<(), String> {
        let (before, key, after): (&[&'static str], _, &[&'static str]) = match *self {
            Equivalent::Get(key) => (&["get"], Some(key), &[]),
            Equivalent::Set(key) => (&["set"], Some(key), &[""]),
            Equivalent::SetGet(key) => (&["set"], Some(key), &["", "get"]),
            Equivalent::Del(key) => (&["del"], Some(key), &[]),
            Equivalent::Fcall(key) => (&["fcall", "", "1"], Some(key), &[]),
            Equivalent::FcallRo(key) => (&["fcall_ro", "", "1"], Some(key), &[]),
            Equivalent::FcallOnAllKeys => (&["fcall", "", "0"], None, &[]),
            Equivalent::Scan => (&["scan", "0"], None, &[]),
            Equivalent::DbSize => (&["dbsize"], None, &[]),
            Equivalent::FlushDb => (&["flushdb"], None, &[]),
            Equivalent::ConfigSet => (&["config", "set"], None, &[]),
            Equivalent::Failover => (&["failover"], None, &[]),
        };
        let word = |word: &&'static str| Bytes::from_static(word.as_bytes());
        let args = before.iter().map(word).chain(key.cloned());
        let args: Vec<Bytes> = args.chain(after.iter().map(word)).collect();
        if matches!(self, Equivalent::FcallOnAllKeys) {
            rules.check_all_keys(&args).map_err(denial)?;
        }
        let keys = key.map(|_| &args[before.len()]);
        check(rules, keyspace, &args, keys.as_slice())
    }
}

/// Checks a command on a Raft keyspace by its own keys: the key of the request only routes it.
fn authorize_strong(rules: &Rules, keyspace: &str, body: &Bytes) -> Result<(), String> {
    if let Some(args) = keyspace_command_args(body) {
        let command = match args.get(1).map(|verb| &verb[..]) {
            Some(verb) if verb == STATUS_VERB.as_bytes() => Equivalent::DbSize,
            Some(b"shards" | b"describe" | b"properties") => Equivalent::DbSize,
            // No keyspace has the empty name, so this denies users that are limited to some.
            Some(b"list") => return Equivalent::DbSize.check(rules, ""),
            // Properties such as `ttl_ms` and `n` can discard the data of a quorum keyspace.
            Some(b"deregister" | b"alter") => {
                Equivalent::FlushDb.check(rules, keyspace)?;
                Equivalent::ConfigSet
            }
            _ => Equivalent::ConfigSet,
        };
        return command.check(rules, keyspace);
    }
    let args: Vec<Bytes> = rkv_ring::msgpack::from_slice(body).map_err(|_| undecodable())?;
    match &args[..] {
        [name, key] if name == STALE_GET => Equivalent::Get(key).check(rules, keyspace),
        [name, key, _, _] if name == "rkv.swap" || name == "rkv.lock" || name == "rkv.lease" => {
            Equivalent::SetGet(key).check(rules, keyspace)
        }
        [name, key, _, _, has_after, _, _] if name == "rkv.cas" => {
            if has_after == "0" {
                Equivalent::Del(key).check(rules, keyspace)?;
            }
            Equivalent::SetGet(key).check(rules, keyspace)
        }
        // The commands of a script would go unchecked. The client runs scripts through a tunnel.
        [name, ..] if matches!(name.to_ascii_lowercase().get(..4), Some(b"eval" | b"fcal")) => {
            Err("NOPERM a user with rules can run scripts only as a Redis client".into())
        }
        _ => {
            let keys = rkv_groups::keys_of(&args).map_err(|_| undecodable())?;
            check(rules, keyspace, &args, &keys)
        }
    }
}

/// Checks a call with quorums like any other call, and a coverage call as a read of all keys.
fn authorize_service(rules: &Rules, key: &Bytes, request: &[u8]) -> Result<(), String> {
    let ServiceRequest { service, op } = unpack(request).ok_or_else(undecodable)?;
    if !matches!(op, ServiceOp::Cover { .. }) {
        return Equivalent::Fcall(key).check(rules, &service);
    }
    // Only the pattern `*` matches both the empty key and another one.
    Equivalent::FcallRo(&Bytes::from_static(b"*")).check(rules, &service)?;
    Equivalent::FcallRo(&Bytes::new()).check(rules, &service)
}

fn check(rules: &Rules, keyspace: &str, args: &[Bytes], keys: &[&Bytes]) -> Result<(), String> {
    let checked = rules.check_keyspace(keyspace);
    let checked = checked.and_then(|()| rules.check(args, keys));
    checked.map_err(denial)
}

fn denial(denied: Denied) -> String {
    match denied.reply() {
        Reply::Error(text) => text.to_string(),
        _ => undecodable(),
    }
}

fn undecodable() -> String {
    "NOPERM this request cannot be checked against the user's rules".to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_messages::machine_keys::{KeyRange, Position};
    use rkv_resp::acl::User;

    use super::*;

    fn allows(rules: &str, (request, body): &(Request, Bytes)) -> bool {
        let account = Account {
            rules: Some(Arc::new(User::parse(rules).unwrap().rules)),
            ..Account::default()
        };
        let users = Users {
            accounts: [("ann".to_owned(), account)].into(),
            scope: LoginScope::Loopback,
        };
        let is_raft_machine = |name: &str| name == "ledger";
        assert!(
            users
                .authorize("bob", request, body, is_raft_machine)
                .is_err()
        );
        users
            .authorize("ann", request, body, is_raft_machine)
            .is_ok()
    }

    /// Returns a request that is routed by the key `a`.
    fn custom(service: &str, command: impl Into<Bytes>, body: Vec<u8>) -> (Request, Bytes) {
        let request = Request::Custom {
            service: service.to_owned(),
            key: "a".into(),
            command: command.into(),
        };
        (request, body.into())
    }

    fn strong(line: &'static str) -> (Request, Bytes) {
        let args: Vec<Bytes> = line.split_whitespace().map(Bytes::from).collect();
        custom(STRONG_SERVICE, "orders", rmp_serde::to_vec(&args).unwrap())
    }

    fn call(service: &str, ask: MachineRequest<u8, u8>) -> (Request, Bytes) {
        custom(service, rmp_serde::to_vec_named(&ask).unwrap(), Vec::new())
    }

    fn about_keys(request: KeysRequest) -> (Request, Bytes) {
        let request = rmp_serde::to_vec_named(&request).unwrap();
        custom("ledger", request, Vec::new())
    }

    fn all_keys() -> KeyRange {
        let (from, to) = (Position::Slot(0), Position::Slot(rkv_ring::SLOTS));
        KeyRange { from, to }
    }

    fn sibling(deed: SiblingsOp) -> (Request, Bytes) {
        let siblings = SiblingsRequest {
            deed,
            keyspace: Some("orders".to_owned()),
            context: String::new(),
            ttl_ms: None,
            n: None,
            answers: None,
            owners: None,
            except: None,
        };
        let command = rmp_serde::to_vec_named(&siblings).unwrap();
        custom(SIBLINGS_SERVICE, command, Vec::new())
    }

    #[test]
    fn each_request_needs_its_command_key_and_keyspace() {
        let (read, hand_over) = (MachineRequest::Read(1), MachineRequest::HandOver(None));
        let (query, is_stale) = (Bytes::new(), false);
        let read_existing = KeysRequest::ReadExisting { query, is_stale };
        for (request, command, keys, keyspace) in [
            (strong("get a"), "get", "%R~a", "orders"),
            (strong("rkv.get-stale a"), "get", "%R~a", "orders"),
            (strong("incrby a 1"), "incrby", "~a", "orders"),
            (strong("rkv.swap a 1 2"), "set", "~a", "orders"),
            (strong("rkv.keyspace raft-status"), "dbsize", "", "orders"),
            (
                strong("rkv.keyspace raft-change"),
                "config|set",
                "",
                "orders",
            ),
            (strong("rkv.cas a 1 1 1 2 0"), "set", "~a", "orders"),
            (strong("rkv.lock a ann 5"), "set", "~a", "orders"),
            (strong("rkv.lease a 1 5"), "set", "~a", "orders"),
            (strong("rkv.keyspace shards"), "dbsize", "", "orders"),
            (strong("rkv.keyspace create"), "config|set", "", "orders"),
            (strong("rkv.keyspace describe"), "dbsize", "", "orders"),
            (strong("rkv.keyspace register"), "config|set", "", "orders"),
            (
                strong("rkv.keyspace set-policy"),
                "config|set",
                "",
                "orders",
            ),
            (
                about_keys(KeysRequest::List(all_keys())),
                "scan",
                "",
                "ledger",
            ),
            (about_keys(read_existing), "fcall_ro", "%R~a", "ledger"),
            (sibling(SiblingsOp::Get), "get", "%R~a", "orders"),
            (sibling(SiblingsOp::Put), "set", "%W~a", "orders"),
            (sibling(SiblingsOp::Delete), "del", "%W~a", "orders"),
            (call("ledger", read.clone()), "fcall_ro", "%R~a", "ledger"),
            (
                call("ledger", MachineRequest::Write(1)),
                "fcall",
                "~a",
                "ledger",
            ),
            (call("ledger", hand_over), "failover", "", "ledger"),
            (call("counter", read), "fcall", "~a", "counter"),
        ] {
            let minimal = format!("+{command} {keys} keyspace={keyspace}");
            assert!(allows(&minimal, &request), "{minimal}");
            assert!(
                !allows(&format!("~* +@all -{command}"), &request),
                "{minimal}"
            );
            assert!(!allows("~* +@all keyspace=other", &request), "{minimal}");
            assert_eq!(allows("~b +@all", &request), keys.is_empty(), "{minimal}");
            if keys == "~a" {
                assert!(!allows("%R~a +@all", &request), "{minimal}");
                assert!(!allows("%W~a +@all", &request), "{minimal}");
            }
        }
    }

    #[test]
    fn requests_beyond_one_key_or_keyspace_need_wider_rules() {
        let (range, command) = (all_keys(), Bytes::new());
        let write_all = about_keys(KeysRequest::WriteAll { range, command });
        let (list, drop) = (
            strong("rkv.keyspace list"),
            strong("rkv.keyspace deregister"),
        );
        let alter = strong("rkv.keyspace alter ttl_ms 1");
        for (request, rules, is_allowed) in [
            (&write_all, "~* +fcall keyspace=ledger", true),
            (&write_all, "~a* +@all", false),
            (&write_all, "%R~* ~a +@all", false),
            (&write_all, "~* +@all -fcall", false),
            (&write_all, "~* +@all keyspace=other", false),
            (&list, "+dbsize", true),
            (&list, "+dbsize keyspace=orders", false),
            (&drop, "+config|set +flushdb keyspace=orders", true),
            (&drop, "+config|set", false),
            (&drop, "+flushdb", false),
            (&alter, "+config|set +flushdb keyspace=orders", true),
            (&alter, "+config|set", false),
            (&alter, "+flushdb", false),
        ] {
            assert_eq!(allows(rules, request), is_allowed, "{rules} {request:?}");
        }
    }

    #[test]
    fn quorum_call_needs_its_key_and_coverage_needs_all_keys() {
        use rkv_messages::coverage::{Cursor, PageRange};

        let request = |op| {
            let service = "index".to_owned();
            let request = rkv_messages::service::pack(&ServiceRequest { service, op });
            custom(VNODES_SERVICE, request, Vec::new())
        };
        let range = PageRange {
            prefix: "a".into(),
            from: Cursor::default(),
            limit: 1,
        };
        let call = request(ServiceOp::CallEach { n: None, w: None });
        let cover = request(ServiceOp::Cover { range, r: None });
        for (rules, allowed) in [
            ("+fcall ~a keyspace=index", (true, false)),
            ("+fcall_ro %R~* keyspace=index", (false, true)),
            ("+@all ~a* ~?", (true, false)),
            ("+@all ~* keyspace=other", (false, false)),
        ] {
            assert_eq!((allows(rules, &call), allows(rules, &cover)), allowed);
        }
    }

    #[test]
    fn strong_command_is_checked_by_its_own_keys() {
        for line in ["get b", "del a b", "rkv.get-stale b", "rkv.swap b 1 2"] {
            assert!(!allows("~a +@all", &strong(line)), "{line}");
        }
    }

    #[test]
    fn scripts_internal_commands_and_undecodable_requests_are_denied() {
        for request in [
            strong("EVAL return 0"),
            strong("get|stale a"),
            strong("rkv.list a 0 1"),
            strong(""),
            custom(STRONG_SERVICE, "orders", b"?".to_vec()),
            custom(SIBLINGS_SERVICE, "?", Vec::new()),
        ] {
            assert!(!allows("~* +@all", &request), "{request:?}");
        }
    }

    #[test]
    fn disabled_user_cannot_log_in() {
        let mut disabled = Account::from("password");
        disabled.is_off = true;
        let accounts = [("ann", Account::from("password")), ("bob", disabled)];
        let users = Users {
            accounts: accounts.map(|(name, it)| (name.to_owned(), it)).into(),
            scope: LoginScope::Loopback,
        };
        assert!(users.verifier().digests.into_keys().eq(["ann"]));
    }
}
