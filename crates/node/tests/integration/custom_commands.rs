//! Commands that the application registers, as Redis clients see them.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use rkv_node::commands::{Call, CommandError, RedisCommand, Reply};
use rkv_node::prelude::*;
use rkv_resp::client::encode;
use tokio::sync::Barrier;

use crate::support::{TIMEOUT, tolerant_config};

async fn copy(call: Call) -> Result<Reply, CommandError> {
    let redis = call.client().keyspace("strong").redis();
    redis
        .command(["COPY", call.text(1)?, call.text(2)?, "REPLACE"])
        .await?;
    Ok(Reply::OK)
}

async fn number(call: Call) -> Result<Reply, CommandError> {
    let number = call.parse(1)?;
    assert_ne!(number, 13, "a deliberate panic");
    Ok(Reply::Integer(number))
}

fn program() -> Node {
    let declaration = RedisCommand::write("APP.COPY", 3).keys(1, 2, 1);
    Node::default()
        .command(declaration.category("dangerous").summary("Copies."), copy)
        .command(RedisCommand::read("app.number", -1), number)
}

struct Connection(rkv_resp::client::Client<TcpStream>);

impl Connection {
    fn open(address: &str) -> Connection {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection(rkv_resp::client::Client::new(stream))
    }

    fn send(&mut self, lines: &[&str]) {
        let commands = Vec::from_iter(lines.iter().map(|it| Vec::from_iter(it.split(' '))));
        self.0.send(&encode(&commands)).unwrap();
    }

    /// Returns the next reply as it is encoded, with spaces for line ends.
    fn reply(&mut self) -> String {
        String::from_utf8_lossy(&self.0.raw_reply().unwrap()).replace("\r\n", " ")
    }

    /// Sends a pipeline, and checks that each reply contains the expected text.
    #[track_caller]
    fn expect(&mut self, steps: &[(&str, &str)]) {
        self.send(&Vec::from_iter(steps.iter().map(|step| step.0)));
        for (line, expected) in steps {
            let reply = self.reply();
            assert!(reply.contains(expected), "{line}: {reply}");
        }
    }
}

/// Runs `test` with an administrator's connection and the address of a node that has one thread.
async fn with_node(program: Node, test: impl FnOnce(Connection, &str) + Send + 'static) {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new("a", dir.path())
        .listen_peer("127.0.0.1:0")
        .listen_redis("127.0.0.1:0")
        .set("storage.backend", "memory")
        .set("redis.password", "secret");
    let node = program.start(config).await.unwrap();
    let address = node.redis_address().unwrap().to_owned();
    let task = tokio::task::spawn_blocking(move || {
        let mut admin = Connection::open(&address);
        admin.expect(&[
            ("APP.NUMBER 1", "-NOAUTH"),
            ("AUTH secret", "+OK"),
            ("SELECT 1", "+OK"),
        ]);
        test(admin, &address);
    });
    task.await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn command_keeps_pipeline_order_and_is_rejected_in_transactions_and_scripts() {
    with_node(program(), |mut admin, _| {
        admin.expect(&[
            ("SET a first", "+OK"),
            ("app.Copy a b", "+OK"),
            ("SET a second", "+OK"),
            ("GET b", "first"),
            ("APP.COPY a", "-ERR wrong number of arguments"),
            ("APP.NUMBER x", "-ERR invalid argument 1"),
            ("APP.NUMBER", "missing"),
            ("APP.OTHER", "-ERR unknown command"),
            ("MULTI", "+OK"),
            ("APP.COPY a b", "not allowed inside a transaction"),
            ("EXEC", "-EXECABORT"),
            ("EVAL redis.call('app.copy','a','b') 0", "Unknown Redis"),
            ("GET b", "first"),
            ("SELECT 0", "+OK"),
            ("MULTI", "+OK"),
            ("SET a third", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("APP.NUMBER 7", ":7"),
        ]);
    })
    .await;
}

#[tokio::test]
async fn command_is_described_monitored_and_paused() {
    with_node(program(), |mut admin, address| {
        let row = "app.copy :3 *3 +write +noscript +no_multi :1 :2 :1 *2 +@write +@dangerous";
        let count = format!(":{}", rkv_resp::table::commands().count() + 2);
        admin.expect(&[
            ("COMMAND", row),
            ("COMMAND INFO APP.COPY", row),
            ("COMMAND COUNT", &count),
            ("COMMAND DOCS app.copy", "Copies."),
            ("COMMAND LIST FILTERBY PATTERN app.*", "*2 "),
            ("COMMAND GETKEYS app.copy a b", "*2 $1 a $1 b"),
            ("COMMAND GETKEYSANDFLAGS app.copy a b", "+RW"),
            ("ACL CAT dangerous", "app.copy"),
        ]);
        let [mut monitor, mut writer] = [address; 2].map(Connection::open);
        writer.expect(&[("AUTH secret", "+OK")]);
        admin.expect(&[("CLIENT PAUSE 600000 WRITE", "+OK")]);
        monitor.expect(&[("AUTH secret", "+OK"), ("MONITOR", "+OK")]);
        writer.send(&["APP.NUMBER 1", "APP.COPY a b"]);
        assert_eq!(writer.reply(), ":1 ");
        admin.expect(&[("APP.NUMBER 2", ":2"), ("CLIENT UNPAUSE", "+OK")]);
        assert_eq!(writer.reply(), "+OK ");
        for name in ["APP.NUMBER", "APP.NUMBER", "APP.COPY"] {
            let line = monitor.reply();
            assert!(line.contains(name), "{line}");
        }
    })
    .await;
}

#[tokio::test]
async fn acl_rules_apply_to_name_categories_and_keys() {
    with_node(program(), |mut admin, address| {
        for (rules, is_allowed) in [
            ("~* +@write", true),
            ("~* +@read", false),
            ("~a ~b +APP.COPY", true),
            ("~a +app.copy", false),
            ("%R~* +app.copy", false),
            ("~* +@all -@dangerous", false),
            ("~* -@dangerous +app.copy", true),
            ("~* +app.copy -@write", false),
            ("(~* +app.copy)", true),
            ("~* +@all keyspace=default", false),
            ("~* &* +@all -app.copy", false),
        ] {
            let expected = if is_allowed { "+OK" } else { "no permissions" };
            admin.expect(&[
                (&format!("ACL SETUSER ann reset on >pw {rules}"), "+OK"),
                ("ACL DRYRUN ann app.copy a b", expected),
            ]);
            Connection::open(address).expect(&[
                ("AUTH ann pw", "+OK"),
                ("APP.COPY a b", expected),
                ("ACL SETUSER ann +@all", "-NOPERM"),
            ]);
        }
        admin.expect(&[
            ("ACL LOG 2", "app.copy"),
            ("ACL SETUSER ann -app.cpy", "Unknown command"),
        ]);
    })
    .await;
}

#[tokio::test]
async fn node_and_connection_survive_handlers_that_panic_hang_or_block() {
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let short = |name| RedisCommand::write(name, 1).timeout(Duration::from_millis(200));
    let program = program()
        .command(short("app.hang"), |_| std::future::pending())
        .command(short("app.block"), move |_| {
            released.lock().unwrap().recv().unwrap();
            async { Ok(Reply::OK) }
        });
    with_node(program, move |mut admin, _| {
        admin.expect(&[
            (
                "APP.NUMBER 13",
                "-UNKNOWN the handler of 'app.number' panicked",
            ),
            ("APP.HANG", "did not finish within 200ms"),
            ("APP.BLOCK", "did not finish within 200ms"),
            ("SET a 1", "+OK"),
        ]);
        release.send(()).unwrap();
        admin.expect(&[("APP.NUMBER 1", ":1")]);
    })
    .await;
}

#[tokio::test]
async fn invalid_declaration_fails_the_start() {
    let dir = tempfile::tempdir().unwrap();
    for (command, expected) in [
        (RedisCommand::read("get", 2), "PREFIX.NAME"),
        (RedisCommand::read("RKV.GET", 2), "PREFIX.NAME"),
        (RedisCommand::read("a.b c", 2), "PREFIX.NAME"),
        (RedisCommand::read("app.copy", 2), "twice"),
        (RedisCommand::read("a.b", 0), "arity"),
        (RedisCommand::read("a.b", 2).keys(1, 2, 1), "position 2"),
        (RedisCommand::read("a.b", 2).keys(0, 1, 0), "not supported"),
        (RedisCommand::read("a.b", 2).category("bank"), "ACL CAT"),
    ] {
        let config = Config::new("a", dir.path().join("a")).listen_peer("127.0.0.1:0");
        let result = program().command(command, number).start(config).await;
        assert!(
            matches!(&result, Err(NodeError::Program(text)) if text.contains(expected)),
            "{result:?}"
        );
        assert!(!dir.path().join("a").exists());
    }
}

#[tokio::test]
async fn call_has_the_database_and_user_of_its_connection() {
    let size = |call: Call| async move {
        let value = call.database().within(TIMEOUT).get(call.text(1)?).await?;
        Ok((value.map(|it| it.len()), call.user().to_owned()))
    };
    let program = program().typed_command(RedisCommand::read("APP.SIZE", 2), size);
    with_node(program, |mut admin, _| {
        admin.expect(&[
            ("SET k 12345", "+OK"),
            ("APP.SIZE k", "*2 :5 $7 default"),
            ("SELECT 0", "+OK"),
            ("APP.SIZE k", "*2 $-1"),
            ("ACL SETUSER ann on >pw ~* +@all", "+OK"),
        ]);
        admin.expect(&[("AUTH ann pw", "+OK"), ("APP.SIZE k", "ann")]);
    })
    .await;
}

/// Performs the steps that its arguments name. Any other word is the code of an error.
async fn steps(call: Call) -> Result<(), CommandError> {
    let database = call.database().within(TIMEOUT);
    let (redis, numbers) = (database.redis(), database.strong::<i64>(call.keyspace()));
    for position in 1.. {
        match call.text(position)? {
            "get" => drop(database.get("n").await?),
            "put" => database.put("n", "1").await?,
            "incr" => redis.query::<()>(["INCR", "n"]).await?,
            "exec" => drop(redis.transaction([["INCR", "n"]]).await?),
            "update" => numbers.update("n", |n| *n += 1).await?,
            "overflow" => numbers.add("n", i64::MAX).await.map(drop)?,
            "wrongtype" => redis.query::<()>(["LPUSH", "n", "x"]).await?,
            "fail" => database.keyspace("nowhere").put("n", "1").await?,
            code => return Err(CommandError::new(code, "no")),
        }
    }
    Ok(())
}

#[tokio::test]
async fn error_after_a_write_says_that_it_may_have_been_applied() {
    let program = program().typed_command(RedisCommand::write("APP.STEPS", -1), steps);
    with_node(program, |mut admin, _| {
        admin.expect(&[
            ("APP.STEPS put fail", "-UNKNOWN"),
            ("APP.STEPS incr wrongtype", "-UNKNOWN"),
            ("APP.STEPS exec fail", "-UNKNOWN"),
            ("APP.STEPS update", "-UNKNOWN"),
            ("APP.STEPS put TRYAGAIN", "-UNKNOWN"),
            ("APP.STEPS put FUNDS", "-FUNDS no"),
            ("APP.STEPS get TRYAGAIN", "-TRYAGAIN no"),
            ("APP.STEPS get fail", "-ERR"),
            ("APP.STEPS wrongtype", "-ERR"),
            ("APP.STEPS overflow", "-ERR"),
        ]);
    })
    .await;
}

/// Adds a command that meets `pause` twice between its first write and its other calls.
fn pausing_program(pause: &Arc<Barrier>) -> Node {
    let pause = pause.clone();
    program().typed_command(RedisCommand::write("APP.MOVE", 1), move |call| {
        let (pause, database) = (pause.clone(), call.database().within(TIMEOUT));
        async move {
            database.put("from", "0").await?;
            pause.wait().await;
            pause.wait().await;
            database.put("to", "1").await?;
            Ok(database.redis().command(("APP.NUMBER", 7)).await?)
        }
    })
}

/// Begins `stop` during a pausing command, which resumes once the node rejects other commands.
async fn check_completion(
    client: Client,
    address: Option<&str>,
    pause: &Barrier,
    stop: impl Future<Output = ()>,
) {
    let redis = client.within(TIMEOUT).redis();
    let command = async { assert_eq!(redis.query(["APP.MOVE"]).await, Ok(7)) };
    let resume = async {
        let error = loop {
            if let Err(error) = redis.command(("APP.NUMBER", 1)).await {
                break error;
            }
        };
        assert!(error.is_retryable(), "{error:?}");
        if let Some(address) = address.map(str::to_owned) {
            let check = move || Connection::open(&address).expect(&[("APP.NUMBER 1", "-LOADING")]);
            tokio::task::spawn_blocking(check).await.unwrap();
        }
        pause.wait().await;
    };
    tokio::join!(command, async {
        pause.wait().await;
        tokio::join!(stop, resume);
    });
}

#[tokio::test]
async fn shutdown_completes_running_commands_and_rejects_new_ones() {
    let (dir, pause) = (tempfile::tempdir().unwrap(), Arc::new(Barrier::new(2)));
    let config = tolerant_config("a", dir.path()).listen_peer("127.0.0.1:0");
    let config = config
        .set("storage.backend", "memory")
        .listen_redis("127.0.0.1:0");
    let node = pausing_program(&pause).start(config).await.unwrap();
    let stop = async { node.shutdown().await.unwrap() };
    check_completion(node.client(), node.redis_address(), &pause, stop).await;
}

#[tokio::test]
async fn test_cluster_serves_deploys_and_drains_commands() {
    let pause = Arc::new(Barrier::new(2));
    let mut cluster = pausing_program(&pause).test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    check_completion(client, None, &pause, async {
        cluster.stop(0).await.unwrap()
    })
    .await;

    let values = || {
        (
            (),
            true,
            u64::MAX,
            vec![0_u8, 255],
            BTreeMap::from([(1, vec![0.5])]),
        )
    };
    let handler = move |_| async move { Ok(values()) };
    let next = program().typed_command(RedisCommand::read("APP.VALUES", 1), handler);
    next.deploy(&mut cluster);
    cluster.restart(0).await.unwrap();
    let redis = cluster.client().await.unwrap().redis();
    assert_eq!(redis.query(["APP.VALUES"]).await, Ok(values()));

    let invalid = program().command(RedisCommand::read("get", 2), number);
    let error = invalid.test_cluster(1).await.unwrap_err();
    assert!(error.to_string().contains("PREFIX.NAME"), "{error}");
}
