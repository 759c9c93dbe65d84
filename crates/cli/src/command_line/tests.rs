//! Tests of the definition of the commands and of their help pages.

use super::*;

#[test]
fn clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn documented_commands_parse_and_malformed_ones_do_not() {
    for line in [
        "start --config f --set a.b=c --set d.e=f --faults",
        "demo --backend memory --keep",
        "status --json",
        "--json status",
        "top",
        "top --once",
        "wait --timeout 2m",
        "ping",
        "ping -3",
        "cluster join 127.0.0.1:8199 --node http://x:1 --token-file f",
        "cluster leave",
        "cluster leave node2",
        "cluster remove node2",
        "cluster replace node2 node4 --force",
        "cluster down node2",
        "cluster weight node2 0.5",
        "cluster zone node2 rack-a",
        "cluster zone node2 --none",
        "cluster placement zones",
        "cluster resize 256",
        "cluster cancel",
        "cluster recover --without node2 node3 --accept-data-loss",
        "cluster plan",
        "cluster commit --plan 1a2b",
        "cluster clear",
        "cluster bootstrap",
        "cluster members --json -q",
        "cluster ring --key k",
        "cluster status",
        "cluster transfers --watch",
        "cluster wait --timeout 5",
        "cluster handoff",
        "cluster handoff pause",
        "cluster handoff resume --json",
        "cluster handoff limit 4",
        "cluster handoff limit default",
        "cluster can-stop node2",
        "cluster repair --partition 3 --node node2 --json",
        "cluster repair --status",
        "cluster scrub --rate 20MB --json",
        "service list",
        "service list bank --dead --limit 5 --json",
        "service pause bank",
        "service resume bank --accept-data-loss",
        "service retry bank 0001",
        "service drop bank --dead",
        "service drop bank --entry k",
        "get k --exit-code",
        "get k --keyspace d --n 3 --r 2 --pr 1 --timeout 5s --context c -v",
        "put k v --n 3 --w 2 --pw 1 --timeout 250 --context c",
        "put k -5",
        "put k -",
        "put k -- --v",
        "delete k --w 3",
        "config check --config f",
        "config reload",
        "config secrets",
        "config show",
        "config status",
        "--config f status",
        "completions zsh",
        "keyspace list",
        "keyspace create orders ttl_ms=60000 n=3 w=2",
        "keyspace set orders w=default",
        "keyspace drop orders --yes",
        "backup f --keyspace k --rate 20M",
        "backup f --check",
        "restore f --keyspace k --as l --overwrite",
        "export",
        "export --keyspace k f",
        "export --rdb f --for Valkey",
        "import --keyspace k -",
        "import --rdb - --check --skip-unsupported --overwrite --database 2 --keyspace k",
        "import --redis redis://u:p@h:1/2",
        "import --redis rediss://h --redis-ca-file a --redis-cert-file c --redis-key-file k",
        "bench --driver redis --target 127.0.0.1:6379 --mode rate:500 --duration 1s --workload b",
    ] {
        let words = std::iter::once("rkv").chain(line.split(' '));
        let words = repair::rewrite_member_flag(words.map(OsString::from));
        assert!(Cli::try_parse_from(words).is_ok(), "{line}");
    }
    for line in [
        "cluster remove",
        "cluster zone node2",
        "cluster weight node2 heavy",
        "cluster placement racks",
        "cluster resize many",
        "cluster handoff limit",
        "cluster handoff limit 0",
        "cluster handoff limit many",
        "service list --dead",
        "service retry bank",
        "service drop bank 0001 --dead",
        "keyspace create orders w",
        "keyspace set orders",
        "bench --workload e",
        "demo --backend dets",
        "put k",
        "backup",
        "export f --rdb g",
        "export --for redis",
        "import",
        "import f --rdb g",
        "import f --check",
        "import --rdb f --redis-password-file p",
        "import f --redis redis://h",
        "import f --redis-ca-file a",
        "import --redis rediss://h --redis-cert-file c",
    ] {
        let words = std::iter::once("rkv").chain(line.split(' '));
        assert!(Cli::try_parse_from(words).is_err(), "{line}");
    }
}

/// Returns the built definitions of `command` and of all commands below it.
fn all_commands(command: &clap::Command) -> Vec<clap::Command> {
    let subcommands = command.get_subcommands().flat_map(all_commands);
    subcommands.chain([command.clone()]).collect()
}

#[test]
fn help_pages_list_their_own_flags_before_the_global_ones() {
    let mut root = Cli::command();
    root.build();
    for mut command in all_commands(&root) {
        let page = command.render_help().to_string();
        let global_section = page.split_once("\nGlobal options:\n");
        let own_section = global_section.map_or(&*page, |(before, _)| before);
        let visible = command.get_arguments().filter(|it| !it.is_hide_set());
        for argument in visible {
            let Some(flag) = argument.get_long() else {
                continue;
            };
            let declares_flag = |line: &str| {
                let mut words = line.get(6..).unwrap_or_default().split(' ');
                line.starts_with("  ") && words.next() == Some(&format!("--{flag}"))
            };
            let is_listed_first = own_section.lines().any(declares_flag);
            assert_eq!(
                is_listed_first,
                !argument.is_global_set(),
                "--{flag}\n{page}"
            );
        }
    }
}
