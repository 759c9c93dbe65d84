//! Examples whose expected results come from Redis 7.4, and properties of generated modifiers.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::acl::{Denied, Rules};
use crate::command::tests::request;
use crate::table;

/// Stands in for SHA-256.
fn hash(password: &[u8]) -> PasswordHash {
    std::array::from_fn(|at| password.get(at).map_or(0, |byte| !byte))
}

fn modified<T: AsRef<[u8]>>(user: &User, modifiers: &[T]) -> Result<User, String> {
    let copy = |it: &T| Bytes::copy_from_slice(it.as_ref());
    user.modified(&Vec::from_iter(modifiers.iter().map(copy)), hash)
}

fn created(line: &str) -> Result<User, String> {
    modified(&User::disabled(), &request(line).args)
}

fn check(rules: &Rules, line: &str) -> Result<(), Denied> {
    let args = request(line).args;
    let spec = table::resolve(&args).unwrap();
    rules.check(&args, &spec.layout.keys_of(&args))
}

#[test]
fn rules_are_described_as_by_redis() {
    for (line, expected) in [
        ("%R~a %W~a %W~b", "~a %W~b resetchannels -@all"),
        ("~a &b ~* allchannels", "~* &* -@all"),
        (
            "+client|id -get +client",
            "resetchannels -@all -get +client",
        ),
        ("+select|1 +select|1", "resetchannels -@all +select|1"),
        ("+@all ~* reset +get", "resetchannels -@all +get"),
        (
            "( +get ~a ) () clearselectors (&b)",
            "resetchannels -@all (resetchannels &b -@all)",
        ),
    ] {
        assert_eq!(created(line).unwrap().rules.text(), expected, "{line}");
    }
    assert!(created("on reset").unwrap().is_off);
}

#[test]
fn invalid_modifiers_get_the_errors_of_redis() {
    let upper_case = format!("#{}", "AB".repeat(32));
    for (line, expected) in [
        ("foo", "modifier 'foo': Syntax error"),
        ("+nosuch", "'+nosuch': Unknown command or category name"),
        ("~* ~a", "'~a': Adding a pattern after the * pattern"),
        ("&* &a", "Try 'resetchannels' to start with an empty list"),
        (">a <b", UNKNOWN_PASSWORD),
        (&upper_case, INVALID_HASH),
        ("+config|get|x", "Allowing first-arg of a subcommand"),
        ("(+get on)", "modifier '(+get on)': Syntax error"),
        ("(+get ~a", "in acl selector starting at '(+get'."),
    ] {
        let error = created(line).err().unwrap();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn passwords_are_stored_once_and_only_as_hashes() {
    let modifiers: [&[u8]; 5] = [b"nopass", b">a b\xff", b">c", b">a b\xff", b"<c"];
    let user = modified(&User::disabled(), &modifiers).unwrap();
    assert_eq!(user.password_hashes, [hash(b"a b\xff")]);
    assert!(user.passwords.is_empty() && !user.needs_no_password);
}

#[test]
fn users_are_bounded() {
    let passwords = Vec::from_iter((0..=MAX_PASSWORDS).map(|it| format!(">{it}")));
    assert!(modified(&User::disabled(), &passwords[1..]).is_ok());
    assert!(modified(&User::disabled(), &passwords).is_err());
    let pattern = |letter: &str| [format!("~{}", letter.repeat(MAX_RULES_BYTES / 2))];
    let user = modified(&User::disabled(), &pattern("a")).unwrap();
    assert!(modified(&user, &pattern("b")).is_err());
}

#[test]
fn only_unrestricted_users_may_change_users() {
    let changes = [
        "acl setuser a",
        "acl deluser a",
        "config set hz 1 RequirePass x",
    ];
    for (rules, is_allowed) in [
        ("~* &* +@all", true),
        ("-@all (~* &* +@all -get +get)", true),
        ("~* &* +@all -flushall", false),
        ("~* &* +@all keyspace=a", false),
        ("%R~* &* +@all", false),
        ("~* +@all (&* +@all)", false),
        ("+acl +config", false),
    ] {
        let rules = created(rules).unwrap().rules;
        for line in changes {
            assert_eq!(check(&rules, line).is_ok(), is_allowed, "{rules:?} {line}");
        }
    }
    let rules = created("+config").unwrap().rules;
    assert_eq!(check(&rules, "config set save requirepass"), Ok(()));
}

const MODIFIERS: &str = "+@all|-@all|+@read|-@write|+@pubsub|+get|-get|+set|+incr|-publish|+select|\
     -client|~*|~a*|~b)|%R~a*|%W~a*|%R~*|%W~*|resetkeys|&*|&n*|&m|resetchannels|reset|clearselectors|\
     (+get ~b)|(+@all|&m)|%W~b )|(~b) +get)|(+set ~(a)b)|keyspace=x|keyspace=y,|~a +@all|~a ~*|\
     &m\u{a0}&*|~a\t~*|(|)|";
const SUBCOMMANDS: [&str; 4] = ["+select|1", "+client|id", "-client|id", "+select|1)"];
const REQUESTS: &str = "get a,get b,get b),set a 1,set b 1,incr a,incr c,mget a b,sort a by *,\
     publish n x,subscribe m,psubscribe n*,psubscribe *,select 1,select 2,client id,client list,\
     flushall,acl setuser a";

/// Returns whether the rules allow each of the requests and some keyspaces.
fn verdicts(rules: &Rules) -> Vec<bool> {
    let requests = REQUESTS.split(',').map(|it| check(rules, it).is_ok());
    let keyspaces = ["x", "y", "z"].map(|it| rules.check_keyspace(it).is_ok());
    requests.chain(keyspaces).collect()
}

/// Checks a property of the users before and after each accepted request of generated sequences.
fn for_each_change(property: impl Fn(&User, &[&str], &User)) {
    let modifier = select(Vec::from_iter(MODIFIERS.split('|').chain(SUBCOMMANDS)));
    let config = Config {
        cases: 64,
        failure_persistence: None,
        ..Config::default()
    };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let run = |requests: Vec<Vec<&str>>| {
        let mut user = User::disabled();
        for modifiers in requests {
            if let Ok(after) = modified(&user, &modifiers) {
                property(&user, &modifiers, &after);
                user = after;
            }
        }
        Ok(())
    };
    let mut runner = TestRunner::new_with_rng(config, rng);
    runner.run(&vec(vec(modifier, 1..4), 16), run).unwrap();
}

#[test]
fn scripts_read_back_the_same_rules() {
    for_each_change(|_, _, user| {
        let text = user.rules.text();
        let parsed = User::parse(&text).unwrap().rules;
        assert_eq!(parsed.text(), text);
        assert_eq!(verdicts(&parsed), verdicts(&user.rules), "{text}");
        assert!(parsed.includes(&user.rules) && user.rules.includes(&parsed));
    });
}

#[test]
fn rules_that_include_others_allow_all_their_requests() {
    for_each_change(|before, modifiers, after| {
        if after.rules.includes(&before.rules) {
            let mut pairs = verdicts(&before.rules)
                .into_iter()
                .zip(verdicts(&after.rules));
            assert!(pairs.all(|(was, is)| is || !was), "{modifiers:?}");
        }
    });
}

proptest! {
    #[test]
    fn arbitrary_modifiers_never_panic(modifiers in vec("[-+~%&<>#!(]?\\PC{0,6}\\)?", 0..3)) {
        drop(modified(&User::disabled(), &modifiers));
    }
}
