//! Redis users on a real node: ACL files, and isolation from Raft keyspaces.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually};

use super::messages::texts;

/// Starts a node with the given `redis.users_file` and further settings.
fn start(users: &str, settings: &[(&str, &str)]) -> Result<Processes> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, users)?;
    let path = file.path().display().to_string();
    let settings = [settings, &[("RKV_REDIS__USERS_FILE", &path)]].concat();
    Processes::start_with(1, "memory", "batch", &settings)
}

pub(crate) fn expect(redis: &mut Redis, line: &str, prefix: &str) -> Result<()> {
    let reply = redis.call(&Vec::from_iter(line.split(' ')))?.text();
    ensure!(reply.starts_with(prefix), "{line}: {reply:?}");
    Ok(())
}

fn login(cluster: &Processes, user: &str) -> Result<Redis> {
    let mut redis = Redis::connect(cluster.nodes[0].redis)?;
    expect(&mut redis, &format!("AUTH {user} pw"), "OK")?;
    Ok(redis)
}

#[test]
fn acl_file_written_by_redis_is_accepted() -> Result<()> {
    // The hashes are those of "hers" and "x".
    let users = "\
        user ann on #7282dc5a2015eca4afb897f24924b2a9c149287a5d3e755c52ec0ab7b81e7454 \
            ~cache:* resetchannels &news.* +@all -client|pause (~a(b)c resetchannels -@all +get)\r\n\
        user bob off resetchannels -@all\r\n\
        user carl ON >pw ALLKEYS AllCommands\r\n\
        user default off nopass ~* &* +@all\r\n\
        user locked on ~* &* +@all\r\n\
        user sel on #2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 \
            resetchannels -@all +select|1\r\n";
    let cluster = start(users, &[])?;
    let mut redis = Redis::connect(cluster.nodes[0].redis)?;
    for (line, prefix) in [
        ("GET cache:1", "NOAUTH"),
        ("AUTH any", "WRONGPASS"),
        ("AUTH locked any", "WRONGPASS"),
        ("AUTH ann x", "WRONGPASS"),
        (
            "AUTH ann 7282dc5a2015eca4afb897f24924b2a9c149287a5d3e755c52ec0ab7b81e7454",
            "WRONGPASS",
        ),
        ("AUTH ann hers", "OK"),
        ("SET cache:1 v", "OK"),
        ("SET a(b)c v", "NOPERM"),
        ("ACL DRYRUN ann GET a(b)c", "OK"),
        ("AUTH carl pw", "OK"),
        ("GET cache:1", "v"),
        ("AUTH sel x", "OK"),
        ("SELECT 0", "NOPERM"),
        ("SELECT 1", "OK"),
    ] {
        expect(&mut redis, line, prefix)?;
    }
    Ok(())
}

const BOUND_USERS: &str = "
    root:pw
    user inside on >pw ~* &* +@all keyspace=strong
    user outside on >pw ~* &* +@all keyspace=default";

#[test]
fn bound_user_receives_only_events_of_its_keyspaces() -> Result<()> {
    let cluster = start(BOUND_USERS, &[("RKV_REDIS__NOTIFY_KEYSPACE_EVENTS", "E$")])?;
    let mut root = login(&cluster, "root")?;
    let (mut inside, mut outside) = (login(&cluster, "inside")?, login(&cluster, "outside")?);
    inside.call(&["PSUBSCRIBE", "*"])?;
    outside.call(&["PSUBSCRIBE", "*"])?;
    outside.call(&["SUBSCRIBE", "__keyevent@1__:set"])?;
    expect(&mut root, "SELECT 1", "OK")?;
    expect(&mut root, "SET hidden 1", "OK")?;
    ensure!(texts(&inside.reply()?)[2..] == ["__keyevent@1__:set", "hidden"]);
    expect(&mut root, "PUBLISH end marker", "2")?;
    let first = texts(&outside.reply()?);
    ensure!(first[2..] == ["end", "marker"], "{first:?}");
    Ok(())
}

#[test]
fn bound_user_tracks_only_keys_of_its_keyspaces() -> Result<()> {
    let users = format!("{BOUND_USERS}\nlater:pw");
    let cluster = start(&users, &[("RKV_REDIS__MODE", "standalone")])?;
    let (mut hidden, mut shown) = (login(&cluster, "root")?, login(&cluster, "root")?);
    expect(&mut shown, "SELECT 1", "OK")?;
    for user in ["later", "inside"] {
        expect(&mut shown, "SET shown 1", "OK")?;
        let (mut tracker, mut receiver) = (login(&cluster, user)?, login(&cluster, user)?);
        let id = receiver.call(&["CLIENT", "ID"])?.text();
        receiver.call(&["SUBSCRIBE", "__redis__:invalidate"])?;
        let track = format!("CLIENT TRACKING ON BCAST REDIRECT {id}");
        expect(&mut tracker, &track, "OK")?;
        expect(&mut hidden, "ACL SETUSER later keyspace=strong", "OK")?;
        // The connection is still on database 0.
        expect(&mut tracker, "GET hidden", "NOPERM")?;
        // The databases notify independently, so one round could miss a leak.
        let mut rounds = 0;
        for _ in 0..100 {
            expect(&mut hidden, "SET hidden 1", "OK")?;
            expect(&mut shown, "SET shown 1", "OK")?;
            // Any other message invalidates all keys.
            if let Reply::Array(message) = receiver.reply()?
                && let keys @ Reply::Array(_) = &message[2]
            {
                ensure!(
                    texts(keys).iter().all(|it| it == "shown"),
                    "{user}: {keys:?}"
                );
                rounds += 1;
            }
            if rounds == 5 {
                break;
            }
        }
        ensure!(rounds == 5, "{user} was told of {rounds} writes");
    }
    Ok(())
}

#[test]
fn bound_user_sees_only_its_keyspaces_in_info() -> Result<()> {
    let cluster = start(BOUND_USERS, &[])?;
    let mut root = login(&cluster, "root")?;
    for line in ["SET a 1", "SELECT 1", "SET a 1"] {
        expect(&mut root, line, "OK")?;
    }
    let databases = |redis: &mut Redis| {
        let info = redis.call(&["INFO", "keyspace"]).map(|reply| reply.text());
        let info = info.unwrap_or_default();
        ["db0:", "db1:"].map(|name| info.contains(name))
    };
    eventually("both databases", || databases(&mut root) == [true, true])?;
    ensure!(databases(&mut login(&cluster, "inside")?) == [false, true]);
    ensure!(databases(&mut login(&cluster, "outside")?) == [true, false]);
    Ok(())
}

#[test]
fn changed_rules_apply_on_a_strong_keyspace() -> Result<()> {
    let cluster = start("root:pw", &[])?;
    let mut root = login(&cluster, "root")?;
    expect(&mut root, "SELECT 1", "OK")?;
    expect(&mut root, "ACL SETUSER ann on >pw ~* &* +@all", "OK")?;
    let ann = || -> Result<Redis> {
        let mut ann = login(&cluster, "ann")?;
        expect(&mut ann, "SELECT 1", "OK").map(|()| ann)
    };
    let (mut plain, mut queuing, mut blocked) = (ann()?, ann()?, ann()?);
    let script = "EVAL redis.call('set','b',2) 0";
    expect(&mut plain, "SET b 1", "OK")?;
    expect(&mut queuing, "MULTI", "OK")?;
    expect(&mut queuing, "SET a 2", "QUEUED")?;
    expect(&mut queuing, "SET b 2", "QUEUED")?;
    blocked.send(&["BLPOP", "jobs", "0"])?;
    blocked.send(&["SET", "b", "2"])?;
    let is_blocked = |root: &mut Redis| {
        let clients = root.call(&["CLIENT", "LIST"]);
        clients.is_ok_and(|it| it.text().contains("flags=b"))
    };
    eventually("a blocked client", || is_blocked(&mut root))?;

    expect(&mut root, "ACL SETUSER ann resetkeys ~a", "OK")?;
    expect(&mut plain, "SET b 2", "NOPERM")?;
    expect(&mut plain, "SORT a BY b*", "NOPERM")?;
    expect(&mut plain, script, "ERR The user executing the script")?;
    expect(&mut queuing, "EXEC", "EXECABORT")?;
    let reply = blocked.reply();
    ensure!(reply.is_err(), "{reply:?}");
    expect(&mut root, "EXISTS a", "0")?;
    expect(&mut root, "GET b", "1")?;

    // A broadcast client learns only of keys that it may read, even if it may not run GET.
    expect(&mut root, "ACL SETUSER ann -get", "OK")?;
    let id = queuing.call(&["CLIENT", "ID"])?.text();
    queuing.call(&["SUBSCRIBE", "__redis__:invalidate"])?;
    let track = format!("CLIENT TRACKING ON BCAST REDIRECT {id}");
    expect(&mut plain, &track, "OK")?;
    expect(&mut root, "MSET b 3 a 3", "OK")?;
    let Reply::Array(message) = queuing.reply()? else {
        anyhow::bail!("no invalidation");
    };
    let keys = texts(&message[2]);
    ensure!(keys == ["a"], "{keys:?}");
    Ok(())
}
