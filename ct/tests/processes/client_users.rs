//! ACL users on the Rust client.

use anyhow::{Result, ensure};
use rkv_client::{Client, Error};
use rkv_ct::processes::{Processes, Redis};
use tokio::runtime::Runtime;

pub(crate) fn is_denied<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Invalid { reason, .. }) if reason == "no_permission")
}

#[test]
fn users_log_in_with_their_own_password_and_are_bound_by_their_rules() -> Result<()> {
    let users = "user cache on >hers ~cache:* +@read +@write,\
                 user report on >his %R~* +@read keyspace=strong,\
                 user former off >old ~* +@all,\
                 user open on nopass ~* +@all";
    let secrets = [
        ("RKV_CLUSTER__CLIENT_SECRET", "client secret"),
        ("RKV_REDIS__PASSWORD", "password"),
        ("RKV_REDIS__USERS", users),
    ];
    let cluster = Processes::cluster_with(2, "memory", &secrets)?;
    let seed = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    let timeout = std::time::Duration::from_secs(30);
    let builder = || Client::builder().seeds([&seed]).timeout(timeout);
    Runtime::new()?.block_on(async {
        for rejected in [
            builder(),
            builder().user("cache", "his"),
            builder().user("cache", "client secret"),
            builder().user("cache", "his").secret("client secret"),
            builder().user("nobody", "hers"),
            builder().user("former", "old"),
            builder().user("open", ""),
        ] {
            let result = rejected.build().await;
            ensure!(matches!(result, Err(Error::TurnedAway(_))), "{result:?}");
        }

        let admin = builder().secret("client secret").build().await?;
        admin.put("private", "1").await?;
        let default = builder().user("default", "password").build().await?;
        ensure!(default.get("private").await?.is_some());

        let cache = builder().user("cache", "hers").build().await?;
        // Enough keys to reach both nodes.
        for key in (0..20).map(|i| format!("cache:{i}")) {
            cache.put(&key, "v").await?;
            ensure!(cache.get(&key).await?.is_some());
            cache.delete(&key).await?;
        }
        ensure!(is_denied(cache.get("private").await));
        ensure!(is_denied(cache.put("private", "2").await));
        ensure!(is_denied(cache.delete("private").await));
        ensure!(admin.get("private").await?.is_some_and(|it| it == "1"));
        let counters = cache.strong::<i64>("strong");
        counters.add("cache:n", 1).await?;
        counters.update("cache:n", |n| *n += 1).await?;
        ensure!(is_denied(counters.add("private", 1).await));
        ensure!(is_denied(cache.create("orders", Default::default()).await));
        ensure!(is_denied(cache.service().call("ping", "cache:n", "").await));

        let report = builder().user("report", "his").build().await?;
        let counters = report.strong::<i64>("strong");
        ensure!(counters.get("cache:n").await? == Some(2));
        ensure!(is_denied(counters.put("cache:n", &0).await));
        ensure!(is_denied(report.get("private").await));

        let mut results = cache.put_many([("cache:{a}", "1"), ("{a}", "1")]).await;
        ensure!(is_denied(results.remove(1)) && results == [Ok(())]);
        let mut results = cache.get_many(["cache:{a}", "{a}"]).await;
        ensure!(is_denied(results.remove(1)) && results == [Ok(Some("1".into()))]);
        ensure!(is_denied(report.scan("*").next().await.transpose()));
        let first = report.keyspace("strong").scan("*").next().await;
        ensure!(first == Some(Ok("cache:n".into())));
        ensure!(is_denied(cache.try_lock("private", timeout).await));
        check_redis_calls([&admin, &default, &cache, &report]).await
    })
}

async fn check_redis_calls([admin, default, cache, report]: [&Client; 4]) -> Result<()> {
    let strong = |client: &Client| client.keyspace("strong").redis();
    let name = cache.redis().command(["GET", "cache:{a}"]).await?;
    ensure!(name.as_str() == Some("1"));
    ensure!(is_denied(cache.redis().command(["GET", "private"]).await));
    ensure!(is_denied(report.redis().command(["GET", "private"]).await));
    ensure!(is_denied(strong(report).command(["DEL", "cache:n"]).await));
    ensure!(is_denied(cache.redis().subscribe(["news"]).await));
    // The user may write, but not run MULTI.
    ensure!(is_denied(
        strong(cache).transaction([["INCR", "cache:n"]]).await
    ));
    ensure!(strong(report).command(["GET", "cache:n"]).await?.as_int() == Some(2));

    // The secret needs no Redis password, and gives no right to administer.
    let disabled = strong(admin).keyspace_events("*").await;
    ensure!(matches!(disabled, Err(Error::Invalid { reason, .. }) if reason == "events_disabled"));
    let enable = ["CONFIG", "SET", "notify-keyspace-events", "KA"];
    ensure!(is_denied(admin.redis().command(enable).await));
    default.redis().command(enable).await?;
    drop(strong(admin).keyspace_events("*").await?);
    Ok(())
}

#[test]
fn changes_at_run_time_bind_rust_clients() -> Result<()> {
    let users = [("RKV_REDIS__USERS", "root:pw,ann:hers")];
    let cluster = Processes::start_with(1, "memory", "batch", &users)?;
    let mut root = Redis::connect(cluster.nodes[0].redis)?;
    let mut run = |line: &str| -> Result<()> {
        let reply = root.call(&Vec::from_iter(line.split(' ')))?.text();
        ensure!(reply == "OK" || reply == "1", "{line}: {reply}");
        Ok(())
    };
    let seed = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    let timeout = std::time::Duration::from_secs(30);
    let builder = || Client::builder().seeds([&seed]).timeout(timeout);
    Runtime::new()?.block_on(async {
        let ann = builder().user("ann", "hers").build().await?;
        ann.put("a", "1").await?;
        run("AUTH root pw")?;
        run("ACL SETUSER ann -set >new")?;
        ensure!(ann.get("a").await?.is_some() && is_denied(ann.put("a", "2").await));
        ensure!(is_denied(ann.redis().command(["SET", "a", "2"]).await));
        let result = builder().user("ann", "new").build().await;
        ensure!(matches!(result, Err(Error::TurnedAway(_))), "{result:?}");

        run("ACL SETUSER ann <hers")?;
        ensure!(is_denied(ann.get("a").await));
        run("ACL SETUSER ann >hers")?;
        ensure!(ann.get("a").await?.is_some());
        run("ACL DELUSER ann")?;
        ensure!(is_denied(ann.get("a").await));
        ensure!(is_denied(ann.redis().command(["GET", "a"]).await));
        Ok(())
    })
}
