use bytes::Bytes;
use rkv_resp::arguments::connection::Credentials;

use super::change::MAX_USERS;
use super::*;
use crate::RedisConfig;
use crate::cluster::internal_store::random_version;

fn setuser(name: &str, modifiers: &'static str) -> Change {
    Change::Set {
        name: name.to_owned().into(),
        modifiers: modifiers.split(' ').map(Bytes::from).collect(),
    }
}

fn set(users: &Users, name: &str, modifiers: &'static str) -> Result<(), String> {
    users.change_locally(&setuser(name, modifiers)).map(drop)
}

/// Applies a change to `records` as `users` would, and encodes and decodes the result.
fn store(users: &Users, records: &mut Records, change: Change) {
    users
        .change_records(records, &change, random_version().unwrap())
        .unwrap();
    *records = Records::decode(records.encode(random_version().unwrap())).unwrap();
}

fn logs_in(users: &Users, name: &'static str, password: &'static str) -> bool {
    let credentials = Credentials {
        user: Some(name.into()),
        password: password.into(),
    };
    users.authenticate(&credentials).is_ok()
}

fn with_ann(allows_nopass: bool) -> Users {
    let config = RedisConfig {
        password: Some("secret".to_owned()),
        users: [("ann".to_owned(), "hers".into())].into(),
        ..RedisConfig::default()
    };
    config.initial_users(allows_nopass)
}

#[test]
fn reachable_node_has_no_enabled_user_without_a_password() {
    let users = with_ann(false);
    assert!(set(&users, "ann", "nopass").is_err());
    assert!(users.requirepass_modifier(b"").is_err());
    assert_eq!(set(&users, "bob", "nopass"), Ok(()));
    assert!(set(&users, "bob", "on").is_err());
    assert!(!users.entries.read().values().any(Entry::is_open));
    assert_eq!(set(&with_ann(true), "ann", "nopass"), Ok(()));
}

#[test]
fn recreated_user_does_not_inherit_connections() {
    let users = with_ann(true);
    let ann = users.identity("ann");
    set(&users, "ann", "-get").unwrap();
    assert!(users.refresh(&ann).unwrap().rules.is_some());
    assert_eq!(
        users.change_locally(&Change::Delete(vec!["ann".into(), "ann".into()])),
        Ok(1)
    );
    assert_eq!(users.identity("ann").rules, Some(Arc::default()));
    set(&users, "ann", "on >hers ~* &* +@all").unwrap();
    assert!(users.refresh(&ann).is_none());
    assert!(
        users.identity("ann").rules.is_none(),
        "takes the fast paths"
    );
}

#[test]
fn rust_clients_need_all_configured_passwords_of_an_enabled_user() {
    let users = with_ann(true);
    for (modifiers, is_served) in [
        (">new -get", true),
        ("off", false),
        ("on", true),
        ("<hers", false),
        ("nopass", false),
    ] {
        set(&users, "ann", modifiers).unwrap();
        assert_eq!(users.serves_rust_clients("ann"), is_served, "{modifiers}");
    }
    set(&users, "bob", "on >his +@all").unwrap();
    assert!(!users.serves_rust_clients("bob"));
}

#[test]
fn names_and_the_number_of_users_are_limited() {
    let users = with_ann(true);
    for name in ["a b", "a\0", RUST_CLIENT_USER, &"a".repeat(257)] {
        assert!(set(&users, name, "on").is_err(), "{name}");
    }
    for number in users.names().len()..MAX_USERS {
        set(&users, &number.to_string(), "on").unwrap();
    }
    assert!(set(&users, "bob", "on").is_err());
    assert_eq!(set(&users, "ann", "on"), Ok(()));
}

#[test]
fn configured_passwords_apply_until_a_change_touches_them() {
    let (first, mut records) = (with_ann(true), Records::default());
    let config = RedisConfig {
        users: [("ann".to_owned(), "rotated".into())].into(),
        ..RedisConfig::default()
    };
    let second = config.initial_users(true);
    let connection = second.identity("ann");
    store(&first, &mut records, setuser("ann", "-get"));
    second.install(records.clone());
    assert!(logs_in(&second, "ann", "rotated") && !logs_in(&second, "ann", "hers"));
    assert!(second.refresh(&connection).unwrap().rules.is_some());
    store(&first, &mut records, setuser("ann", ">new"));
    store(&second, &mut records, setuser("ann", "+get"));
    second.install(records);
    assert!(logs_in(&second, "ann", "new") && logs_in(&second, "ann", "hers"));
    assert!(!logs_in(&second, "ann", "rotated"));
}

#[test]
fn node_that_misses_a_deletion_still_revokes_the_connections() {
    let (users, mut records) = (with_ann(true), Records::default());
    store(&users, &mut records, setuser("bob", "on >his"));
    users.install(records.clone());
    for name in ["ann", "bob"] {
        let connection = users.identity(name);
        store(&users, &mut records, Change::Delete(vec![name.into()]));
        store(&users, &mut records, setuser(name, "on >other"));
        users.install(records.clone());
        assert!(users.refresh(&connection).is_none(), "{name}");
    }
    let both = Change::Delete(vec!["ann".into(), "bob".into()]);
    store(&users, &mut records, both);
    assert!(
        records.names().eq(["ann"]),
        "only a configured user needs a tombstone"
    );
}

#[test]
fn stored_nopass_does_not_open_a_reachable_node() {
    let (reachable, mut records) = (with_ann(false), Records::default());
    store(&with_ann(true), &mut records, Change::requirepass("nopass"));
    reachable.install(records);
    assert!(!reachable.initial_identity().1 && !logs_in(&reachable, "default", "any"));
    assert!(logs_in(&reachable, "default", "secret"));
}

#[test]
fn local_change_stays_in_force_when_other_users_are_stored() {
    let (users, mut records) = (
        RedisConfig::default().initial_users(true),
        Records::default(),
    );
    set(&users, "default", ">local").unwrap();
    store(&users, &mut records, setuser("bob", "on >his"));
    users.install(records.clone());
    assert!(!users.initial_identity().1);
    // The password is stored with the first change of its user.
    store(&users, &mut records, setuser("default", "-get"));
    let restarted = RedisConfig::default().initial_users(true);
    restarted.install(records);
    assert!(!restarted.initial_identity().1 && logs_in(&restarted, "default", "local"));
}

/// Reloads `users` with a configuration that has these rules for ann, or lacks her.
fn reload_ann(users: &Users, rules: Option<&str>) -> UserChanges {
    let account = |rules| {
        let user = User::parse(rules).unwrap();
        let account = Account {
            passwords: user.passwords,
            is_off: user.is_off,
            rules: Some(Arc::new(user.rules)),
            ..Account::default()
        };
        ("ann".to_owned(), account)
    };
    let accounts = rules.map(account).into_iter().collect();
    users.reconfigure(Configured::new(accounts, vec!["secret".to_owned()]))
}

#[test]
fn reload_and_status_report_what_a_stored_user_overrides() {
    // The last three columns: whether the reload has an effect, whether a part of it has none, and
    // whether ann then has more access than the configuration gives.
    for (modifiers, configured, expected) in [
        (
            "-flushall",
            Some("off >hers ~* &* +@all"),
            (false, true, true),
        ),
        ("-flushall", Some(">hers ~* +get"), (false, true, true)),
        ("-flushall", Some(">new ~* &* +@all"), (true, false, false)),
        ("-flushall", Some(">new ~* +get"), (true, true, true)),
        ("-flushall", None, (true, false, false)),
        ("off", Some("off >hers ~* &* +@all"), (false, false, false)),
        ("off", Some(">hers ~* +get"), (false, true, false)),
        (">more", Some(">new ~* &* +@all"), (false, true, false)),
        (">more", None, (false, true, true)),
    ] {
        let (users, mut records) = (with_ann(true), Records::default());
        store(&users, &mut records, setuser("ann", modifiers));
        store(&users, &mut records, setuser("bob", "on >his +@all"));
        users.install(records);
        assert_eq!(users.overridden_names(), ["ann"]);
        assert_eq!(users.excess_access_warnings(), [""; 0]);
        let changes = reload_ann(&users, configured);
        let has_excess = !users.excess_access_warnings().is_empty();
        let found = (changes.has_effect, !changes.warnings.is_empty(), has_excess);
        assert_eq!(found, expected, "{modifiers} {configured:?}");
    }
}

#[test]
fn reload_reports_a_deleted_user_only_while_it_is_configured() {
    let (users, mut records) = (with_ann(true), Records::default());
    assert_eq!(reload_ann(&users, Some(">new +get")).warnings, [""; 0]);
    store(&users, &mut records, Change::Delete(vec!["ann".into()]));
    users.install(records);
    assert!(reload_ann(&users, Some(">newer +get")).warnings[0].contains("ACL DELUSER"));
    assert_eq!(reload_ann(&users, None).warnings, [""; 0]);
    assert_eq!(users.overridden_names(), [""; 0]);
}

#[test]
fn suspension_revokes_all_logins() {
    let users = RedisConfig::default().initial_users(true);
    let (connection, _) = users.initial_identity();
    users.suspend();
    assert!(!users.initial_identity().1 && !logs_in(&users, "default", "any"));
    users.install(Records::default());
    assert!(users.initial_identity().1 && users.refresh(&connection).is_none());
}
