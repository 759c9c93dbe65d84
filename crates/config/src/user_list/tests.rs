//! Tests of `redis.users_file`, through the loading of a configuration.

use proptest::prelude::*;

use crate::property::{entry, reencode, seeded};
use crate::{Config, Loaded, Sources};

fn load(contents: impl AsRef<[u8]>) -> Result<Loaded, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, contents).unwrap();
    let sources = Sources {
        sets: vec![format!("redis.users_file={}", file.path().display())],
        ..Sources::default()
    };
    Config::load(&sources).map_err(|error| error.to_string())
}

fn passwords(loaded: &Loaded, name: &str) -> Vec<String> {
    loaded.config.redis.users[name].account().passwords
}

#[test]
fn ambiguous_line_is_an_error_with_its_number_and_without_its_password() {
    for line in [
        "; owner: hunter2",
        ";bob:hunter2",
        "//bob:hunter2",
        "-- bob:hunter2",
        "[users:hunter2]",
        "\"bob\":\"hunter2\"",
        "Owned by: hunter2",
        "bob on >hunter2 ~cache:* +@read",
        "usr bob on >hunter2 ~cache:* +@read",
        "bob:hunter2 ~cache:* +@read",
        "bob:hunter2 +get",
        "bob: hunter2",
        "bob :hunter2",
        "hunter2",
        "hunter2:",
        ":hunter2",
        "bob:hunter2\rcat:hunter2",
        "user bob:hunter2",
        "user bob:hunter2 ~cache:* +@read",
        "user bob of mine:hunter2",
        "user bob hunter2",
        "user >hunter2 +nosuch",
        "user bob on >hunter2 ~cache:* +nosuch",
    ] {
        let error = load(format!("# users\n\nann:hers\n{line}\n")).expect_err(line);
        assert!(error.contains("line 4: "), "{line}: {error}");
        assert!(!error.contains("hunter2"), "{line}: {error}");
    }
}

#[test]
fn all_invalid_lines_are_reported_together() {
    let error = load("; a: b\nann:hers\nbob\n").unwrap_err();
    assert!(error.contains("line 1: ") && error.contains("line 3: "));
}

#[test]
fn unusual_names_and_passwords_are_kept() {
    for (name, password) in [
        ("ann", "a:b:c"),
        ("ann", "correct horse on battery"),
        ("ann", "turn it off"),
        ("ann", "#;>~+@all,\"'\\"),
        ("user", "secret"),
        ("ann@example.com", "geheim ü"),
        ("_svc-1.é/x", "="),
    ] {
        let loaded = load(format!("\u{feff}# a: b\n\u{feff}\t{name}:{password} \n")).unwrap();
        assert_eq!(passwords(&loaded, name), [password]);
        assert_eq!(
            (loaded.config.redis.users.len(), loaded.notes.len()),
            (1, 0)
        );
    }
}

#[test]
fn acl_line_may_have_a_colon_in_its_name() {
    let loaded = load("user svc:api on >hers ~cache:* +@read").unwrap();
    assert_eq!(passwords(&loaded, "svc:api"), ["hers"]);
    let account = loaded.config.redis.users["svc:api"].account();
    assert!(!account.rules.unwrap().is_administrator());
}

#[test]
fn acl_lines_of_users_that_cannot_log_in_are_accepted() {
    for line in ["user ann", "USER\tann\ton ~*", "user ann off nopass +@all"] {
        let loaded = load(line).unwrap();
        let ann = &loaded.config.redis.users["ann"];
        assert!(ann.account().is_off && !ann.needs_no_password(), "{line}");
    }
}

#[test]
fn redefinition_and_trailing_comment_keep_their_meaning_with_a_warning() {
    let loaded = load("ann:old\nann:new\nann:new\nbob:his # ops\n").unwrap();
    assert_eq!(passwords(&loaded, "ann"), ["new"]);
    assert_eq!(passwords(&loaded, "bob"), ["his # ops"]);
    let [redefinition, comment] = &loaded.notes[..] else {
        panic!("{:?}", loaded.notes);
    };
    assert!(redefinition.contains("line 2: this replaces the user ann of line 1"));
    assert!(comment.contains("line 4: ") && !comment.contains("ops"));
}

#[test]
fn users_in_the_environment_follow_the_same_rules() {
    let key = crate::keys::find("redis.users").unwrap();
    let error = key.parse("ann:hers,bob on >hunter2 ~cache:*").unwrap_err();
    assert!(error.contains("entry 2: ") && !error.contains("hunter2"));
}

#[test]
fn fuzz_corpus_passes() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/users_file");
    for file in std::fs::read_dir(corpus).unwrap() {
        entry::users_file(&std::fs::read(file.unwrap().path()).unwrap());
    }
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    fn users_survive_comments_padding_and_encodings(
        users in prop::collection::btree_map("[a-z][a-z0-9@._-]{0,8}", "[!-~é]{1,16}", 1..5),
        comment in "#\\PC{0,20}",
        space in "[ \t]{0,2}",
        is_acl_file in any::<bool>(),
        form in 0..5usize,
    ) {
        let mut text = String::new();
        for (name, password) in &users {
            let line = match is_acl_file {
                true => format!("user {name} on >{password} ~cache:* +@read"),
                false => format!("{name}:{password}"),
            };
            text += &format!("{space}{comment}\n{space}\n{space}{line}{space}\n");
        }
        let loaded = load(reencode(&text, form)).unwrap();
        prop_assert_eq!(loaded.config.redis.users.len(), users.len());
        for (name, password) in users {
            prop_assert_eq!(passwords(&loaded, &name), [password]);
        }
    }

    #[test]
    fn arbitrary_lines_create_no_unintended_administrator(
        text in "((user|bob|on|>pw|~a:\\*|\\+@read|[;#:\r\n]| ){1,2} ?){0,8}",
    ) {
        entry::users_file(text.as_bytes());
    }
}
