//! Tests that passwords do not appear in the output of diagnostic commands.

use super::*;

/// Sends `lines` on one connection and returns what another connection can learn about them.
async fn diagnostics_after(lines: &str) -> String {
    let config = RedisConfig {
        users: [("root".to_owned(), "hunter2".into())].into(),
        ..RedisConfig::default()
    };
    let running = start(BackendKind::Memory, config, NodeLimits::default()).await;
    let (mut client, mut observer) = (running.client().await, running.client().await);
    let setup = "AUTH root hunter2\nCONFIG SET slowlog-log-slower-than 0";
    assert_eq!(client.say(setup).await, ["+OK", "+OK"]);
    client.say(lines).await;
    let queries = "AUTH root hunter2\nSLOWLOG GET -1\nACL LOG\nCLIENT LIST\nINFO everything\n\
                   CONFIG GET *\nACL LIST\nACL GETUSER root";
    observer.say(queries).await.join("\n")
}

#[tokio::test]
async fn slow_log_redacts_passwords() {
    let shown = diagnostics_after(
        "CONFIG SET requirepass hunter2
         config set slowlog-max-len 77 MasterAuth hunter2
         CONFIG SET redis.password hunter2
         HELLO 2 AUTH root hunter2
         ACL SETUSER ann >hunter2
         MIGRATE host 1 key 0 1 AUTH hunter2
         ACL DRYRUN root AUTH root hunter2
         ACL DRYRUN root CONFIG SET requirepass hunter2
         COMMAND GETKEYS MIGRATE host 1 key 0 1 AUTH2 root hunter2
         MULTI
         CONFIG SET requirepass hunter2
         EXEC",
    )
    .await;
    assert!(!shown.contains("hunter2"), "{shown}");
    let kept = "'slowlog-max-len' '77' 'MasterAuth' '(redacted)'";
    assert!(shown.contains(kept), "{shown}");
}

#[tokio::test]
async fn acl_log_omits_a_password_sent_as_the_user_name() {
    let shown = diagnostics_after("AUTH hunter2 root\nAUTH root wrong").await;
    assert!(!shown.contains("hunter2"), "{shown}");
    assert!(shown.contains("'username' 'root'"), "{shown}");
}
