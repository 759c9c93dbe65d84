//! Tests that connections migrate between runtimes as clients start and stop pipelining.

use tokio::runtime::{Builder, Runtime};

use super::*;

/// Returns a dedicated runtime with one worker thread.
fn threads() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().unwrap()
}

/// Sends pipelines of `pairs` SET/GET pairs and checks every reply, until the presence of a
/// connection on `pipelines` equals `is_there`.
async fn send_until(client: &mut Client, pairs: usize, pipelines: &Handle, is_there: bool) {
    let ends = Instant::now() + Duration::from_secs(60);
    let mut last = 0;
    while (pipelines.metrics().num_alive_tasks() > 0) != is_there {
        assert!(Instant::now() < ends, "{pairs} pairs together: {is_there}");
        let numbers = last + 1..=last + pairs;
        let lines = numbers.clone().map(|n| format!("SET k {n}\nGET k\n"));
        let expected = numbers.flat_map(|n| ["+OK".to_owned(), format!("'{n}'")]);
        let expected: Vec<String> = expected.collect();
        assert_eq!(client.say(&lines.collect::<String>()).await, expected);
        last += pairs;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_migrates_both_ways_without_losing_requests() {
    for kind in [BackendKind::Memory, BackendKind::Fjall] {
        let runtime = threads();
        let pipelines = runtime.handle().clone();
        let (config, bounds) = (RedisConfig::default(), NodeLimits::default());
        let running = start_on(vec![pipelines.clone()], kind, config, bounds).await;
        let (mut client, mut other) = (running.client().await, running.client().await);
        for _ in 0..2 {
            send_until(&mut client, 20, &pipelines, true).await;
            assert_eq!(other.say("PING").await, ["+PONG"]);
            send_until(&mut client, 1, &pipelines, false).await;
        }
        // Shutdown also waits for connections on other runtimes, and their requests are answered.
        send_until(&mut client, 20, &pipelines, true).await;
        client.send("SET k last\nGET k").await;
        assert_eq!(shown(&client.reply().await.unwrap()), "+OK");
        running.stop.send_replace(true);
        assert_eq!(shown(&client.reply().await.unwrap()), "'last'");
        assert!(client.reply().await.is_none() && other.reply().await.is_none());
        running.served.await.unwrap();
        // A task reports its completion before it stops counting as alive.
        let ends = Instant::now() + Duration::from_secs(60);
        while pipelines.metrics().num_alive_tasks() > 0 {
            assert!(Instant::now() < ends, "a task is still running");
            tokio::task::yield_now().await;
        }
        runtime.shutdown_background();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelining_client_moves_to_least_loaded_runtime() {
    let runtimes = [threads(), threads()];
    let pipelines = runtimes.each_ref().map(|runtime| runtime.handle().clone());
    let (kind, config, bounds) = (
        BackendKind::Memory,
        RedisConfig::default(),
        NodeLimits::default(),
    );
    let running = start_on(pipelines.to_vec(), kind, config, bounds).await;
    let (mut one, mut another) = (running.client().await, running.client().await);
    send_until(&mut one, 20, &pipelines[0], true).await;
    send_until(&mut another, 20, &pipelines[1], true).await;
    assert_eq!(pipelines[0].metrics().num_alive_tasks(), 1);
    send_until(&mut one, 1, &pipelines[0], false).await;
    assert_eq!(pipelines[1].metrics().num_alive_tasks(), 1);
    runtimes.into_iter().for_each(Runtime::shutdown_background);
}
