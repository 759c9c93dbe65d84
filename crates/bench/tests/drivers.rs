//! Tests complete runs with each driver, including their result files.

mod redis;

use std::fs::{read_to_string, write};
use std::path::Path;
use std::time::Duration;

use redis::{Behaviour, RedisServer};
use rkv_bench::keys::Keys;
use rkv_bench::mix::Workload;
use rkv_bench::plan::MAX_WORKERS;
use rkv_bench::{BenchError, Driver, Finished, Mode, Plan, RunLength, ServiceCommands};
use rkv_client::TestCluster;
use serde_json::Value;
use tempfile::TempDir;

/// Number of operations per run.
const COUNT: u64 = 500;

fn plan(driver: Driver, targets: Vec<String>, dir: &TempDir) -> Plan {
    Plan {
        driver,
        targets,
        extent: RunLength::Count(COUNT),
        keys: Keys::Uniform(50),
        test_dir: dir.path().join("results"),
        command: vec!["rkv".to_owned(), "bench".to_owned()],
        ..Plan::default()
    }
}

fn temporary() -> TempDir {
    tempfile::tempdir().unwrap()
}

async fn run(plan: &Plan) -> Result<Finished, BenchError> {
    let plan = plan.clone();
    let running = tokio::task::spawn_blocking(move || rkv_bench::run(&plan));
    running.await.unwrap()
}

/// Checks a CSV file's header and returns its rows.
fn rows(dir: &Path, name: &str, header: &str) -> Vec<Vec<String>> {
    let text = read_to_string(dir.join(name)).unwrap();
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some(header), "{name}");
    let split = |line: &str| line.split(',').map(str::to_owned).collect();
    lines.map(split).collect()
}

fn summary(dir: &Path) -> Value {
    serde_json::from_str(&read_to_string(dir.join("summary.json")).unwrap()).unwrap()
}

const SINGLE: &str = "timestamp,unit,microseconds";
const LATENCIES: &str = "elapsed,window,n,min,mean,median,95th,99th,99_9th,max,errors";

/// Checks that the result files agree with the summary and cover `count` operations in total.
fn check_files(dir: &Path, operations: &[&str], count: u64) {
    let summary = summary(dir);
    let mut counted = 0;
    for operation in operations {
        let figures = &summary["operations"][operation];
        let n = figures["n"].as_u64().unwrap();
        assert!(n > 0, "{operation}: {summary}");
        counted += n;
        let single = rows(dir, &format!("{operation}_single.csv"), SINGLE);
        assert_eq!(single.len() as u64, n, "{operation}");
        let started = summary["started"].as_u64().unwrap();
        for row in &single {
            let micros: u64 = row[0].parse().unwrap();
            assert!(micros / 1000 + 1 >= started, "{row:?}, {started}");
            assert_eq!(row[1], "microsecond");
            assert!(row[2].parse::<u64>().is_ok(), "{row:?}");
        }
        let windows = rows(dir, &format!("{operation}_latencies.csv"), LATENCIES);
        let in_windows: u64 = windows
            .iter()
            .map(|row| row[2].parse::<u64>().unwrap())
            .sum();
        assert_eq!(in_windows, n, "{operation}");
        let curve = rows(
            dir,
            &format!("{operation}.hgrm.csv"),
            "percentile,microseconds",
        );
        let last = curve.last().unwrap();
        assert_eq!(last[0], "100.000000");
        let max = figures["max"].as_f64().unwrap();
        assert!(
            (last[1].parse::<f64>().unwrap() - max).abs() < 0.2,
            "{last:?} {max}"
        );
        for figure in ["min", "mean", "median", "95th", "99th", "99_9th", "max"] {
            assert!(
                figures[figure].as_f64().unwrap() > 0.0,
                "{operation} {figure}"
            );
        }
    }
    assert_eq!(counted, count);
    assert_eq!(summary["errors"], serde_json::json!({}));
    assert_eq!(summary["command"][1], "bench");
    assert!(summary["machine"]["cores"].as_u64() > Some(0));
    assert!(summary["versions"]["rkv"].is_string());
    assert!(summary["seconds"].as_f64() > Some(0.0));
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn native_drivers_run_against_cluster() {
    let cluster = TestCluster::start(3).await.unwrap();
    for driver in [Driver::Native, Driver::Quorum, Driver::Strong] {
        let dir = temporary();
        let plan = Plan {
            workers: 4,
            ..plan(driver, cluster.seeds(), &dir)
        };
        let finished = run(&plan).await.unwrap();
        assert!(!finished.shut_down && !finished.summary.ended_early);
        check_files(&plan.test_dir, &["put", "get", "get-own-puts"], COUNT);
    }
    let dir = temporary();
    let plan = Plan {
        mix: Workload::F.mix(),
        keys: Keys::Zipfian(100),
        ..plan(Driver::Native, cluster.seeds(), &dir)
    };
    run(&plan).await.unwrap();
    check_files(&plan.test_dir, &["read", "read-modify-write"], COUNT);
}

#[tokio::test]
async fn redis_driver_counts_pipelined_commands() {
    let server = RedisServer::start(Behaviour::Correct).await;
    for (pipeline, workload) in [
        (1, None),
        (7, None),
        (7, Some(Workload::D)),
        (3, Some(Workload::F)),
    ] {
        let dir = temporary();
        let mut plan = Plan {
            workers: 3,
            pipeline,
            ..plan(Driver::Redis, vec![server.address()], &dir)
        };
        let operations: &[&str] = match workload {
            None => &["put", "get", "get-own-puts"],
            Some(Workload::D) => &["read", "insert"],
            Some(_) => &["read", "read-modify-write"],
        };
        if let Some(workload) = workload {
            plan.mix = workload.mix();
            plan.keys = Keys::Latest(60);
        }
        run(&plan).await.unwrap();
        check_files(&plan.test_dir, operations, COUNT);
        assert_eq!(summary(&plan.test_dir)["versions"]["target"], "redis 0.0.1");
    }
}

#[tokio::test]
async fn single_worker_run_is_reproducible() {
    let mut runs = Vec::new();
    for _ in 0..2 {
        let server = RedisServer::start(Behaviour::Correct).await;
        let dir = temporary();
        let plan = Plan {
            workers: 1,
            ..plan(Driver::Redis, vec![server.address()], &dir)
        };
        run(&plan).await.unwrap();
        runs.push(server.requests());
    }
    assert_eq!(runs[0].len() as u64, COUNT + 1, "the operations plus INFO");
    assert!(runs[0] == runs[1], "the requests differ");
}

#[tokio::test]
async fn server_that_never_replies_is_unreachable() {
    let server = RedisServer::start(Behaviour::Hangs).await;
    let dir = temporary();
    let plan = Plan {
        timeout: Duration::from_millis(100),
        extent: RunLength::Count(4),
        ..plan(Driver::Redis, vec![server.address()], &dir)
    };
    let result = run(&plan).await;
    let is_named = |text: &str| text.contains(&server.address());
    assert!(matches!(result, Err(BenchError::Unreachable(text)) if is_named(&text)));
}

#[tokio::test]
async fn wrong_value_is_detected() {
    let server = RedisServer::start(Behaviour::IgnoresOverwrites).await;
    let dir = temporary();
    let plan = plan(Driver::Redis, vec![server.address()], &dir);
    let finished = run(&plan).await.unwrap();
    let figures = &finished.summary.figures;
    assert!(figures.errors["wrong_value"] > 0, "{figures:?}");
    assert_eq!(figures.errors.len(), 1, "{figures:?}");
    let (puts, own) = (
        &figures.operations["put"],
        &figures.operations["get-own-puts"],
    );
    assert_eq!((puts.errors, own.errors), (0, figures.failed()));
    assert!(!finished.shut_down);
    let all: u64 = figures.operations.values().map(|it| it.n + it.errors).sum();
    assert_eq!(all, COUNT);
}

#[tokio::test]
async fn shutdown_on_error_stops_run_and_writes_files() {
    let server = RedisServer::start(Behaviour::Busy).await;
    let dir = temporary();
    let plan = Plan {
        shutdown_on_error: true,
        extent: RunLength::Duration(Duration::from_secs(600)),
        ..plan(Driver::Redis, vec![server.address()], &dir)
    };
    let finished = run(&plan).await.unwrap();
    assert!(finished.shut_down && finished.summary.ended_early);
    let summary = summary(&plan.test_dir);
    let busy = summary["errors"]["BUSY"].as_u64().unwrap();
    assert!((1..=plan.workers as u64).contains(&busy), "{summary}");
    rows(&plan.test_dir, "put_single.csv", SINGLE);
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn open_loop_accounts_for_all_offered_operations() {
    const RATE: u64 = 2000;
    let server = RedisServer::start(Behaviour::Correct).await;
    let dir = temporary();
    let plan = Plan {
        mode: Mode::Rate(RATE),
        extent: RunLength::Duration(Duration::from_millis(500)),
        warmup: Duration::from_millis(50),
        ..plan(Driver::Redis, vec![server.address()], &dir)
    };
    let finished = run(&plan).await.unwrap();
    let figures = &finished.summary.figures;
    let n: u64 = figures.operations.values().map(|it| it.n).sum();
    assert_eq!(n + figures.not_begun, RATE / 2, "{figures:?}");
    assert_eq!(summary(&plan.test_dir)["offered_per_s"], RATE);
    check_files(&plan.test_dir, &["put", "get", "get-own-puts"], n);
}

#[tokio::test]
async fn two_targets_are_compared_in_rounds() {
    let (ours, theirs) = (
        RedisServer::start(Behaviour::Correct).await,
        RedisServer::start(Behaviour::Correct).await,
    );
    let dir = temporary();
    let events = dir.path().join("input");
    write(&events, "7,microsecond,begun\n").unwrap();
    let plan = Plan {
        against: Some(theirs.address()),
        rounds: 3,
        events: Some(events),
        ..plan(Driver::Redis, vec![ours.address()], &dir)
    };
    run(&plan).await.unwrap();
    let operations = ["put", "get", "get-own-puts"];
    check_files(&plan.test_dir, &operations, COUNT);
    let summary = summary(&plan.test_dir);
    assert_eq!(summary["against"]["target"], theirs.address());
    let mut of_theirs = 0;
    for operation in operations {
        of_theirs += summary["against"]["operations"][operation]["n"]
            .as_u64()
            .unwrap();
        let ratio = &summary["ratios"][operation];
        let at = |name: &str| ratio[name].as_f64().unwrap();
        assert!(
            0.0 < at("lowest") && at("lowest") <= at("median"),
            "{ratio}"
        );
        assert!(at("median") <= at("highest"), "{ratio}");
        assert_eq!(ratio["rounds"], 3);
        let name = format!("{operation}_single.csv");
        rows(&plan.test_dir.join("against"), &name, SINGLE);
    }
    assert_eq!(of_theirs, COUNT);
    let events = rows(&plan.test_dir, "events.csv", "timestamp,unit,label");
    assert_eq!(events, [["7", "microsecond", "begun"]]);
    // Both targets receive the same number of requests.
    assert_eq!(ours.requests().len(), theirs.requests().len());
}

#[tokio::test]
async fn unreachable_target_is_reported() {
    // Bind without listening, so that no other process can take the port.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let nowhere = silent.local_addr().unwrap().to_string();
    for driver in Driver::ALL {
        let dir = temporary();
        let plan = Plan {
            timeout: Duration::from_millis(300),
            service: (driver == Driver::Service).then(|| ServiceCommands {
                name: "counter".to_owned(),
                get: "0".parse().unwrap(),
                put: "1".parse().unwrap(),
                verifies_replies: false,
            }),
            ..plan(driver, vec![nowhere.clone()], &dir)
        };
        let error = run(&plan).await.unwrap_err();
        let BenchError::Unreachable(text) = error else {
            panic!("{driver}: {error:?}");
        };
        assert!(text.contains(&nowhere), "{driver}: {text}");
    }
}

#[tokio::test]
async fn lost_connection_is_counted_as_error() {
    let server = RedisServer::start(Behaviour::Disconnects).await;
    let dir = temporary();
    let plan = Plan {
        extent: RunLength::Count(3000),
        shutdown_on_error: true,
        ..plan(Driver::Redis, vec![server.address()], &dir)
    };
    let finished = run(&plan).await.unwrap();
    let figures = &finished.summary.figures;
    assert!(
        figures.errors.contains_key("connection_lost"),
        "{figures:?}"
    );
}

/// Verifies that workers that wait for their turn cause no work that delays the others.
#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn idle_workers_add_no_latency_to_open_loop() {
    /// Far above the noise of a busy host's median.
    const TOLERANCE_US: f64 = 50_000.0;
    let cluster = TestCluster::start(1).await.unwrap();
    let mut medians = Vec::new();
    for workers in [16, MAX_WORKERS] {
        let dir = temporary();
        let plan = Plan {
            mode: Mode::Rate(200),
            workers,
            mix: "get".parse().unwrap(),
            warmup: Duration::from_millis(500),
            extent: RunLength::Count(200),
            ..plan(Driver::Native, cluster.seeds(), &dir)
        };
        let finished = run(&plan).await.unwrap();
        let gets = &finished.summary.figures.operations["get"];
        assert_eq!(gets.n, 200);
        medians.push(gets.latencies.median);
    }
    assert!(medians[1] < medians[0] + TOLERANCE_US, "{medians:?}");
}
