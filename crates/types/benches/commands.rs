//! Benchmarks of single commands, each evaluated separately over an in-memory table. The writes are
//! not applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use rkv_types::{Context, Evaluation, apply};

fn words(line: &str) -> Vec<Bytes> {
    let words = line.split(' ');
    words
        .map(|word| Bytes::copy_from_slice(word.as_bytes()))
        .collect()
}

/// Returns a table with a string and with collections of 10 and of 100,000 elements.
fn filled() -> BTreeMap<Bytes, Bytes> {
    let mut table = BTreeMap::new();
    let mut context = Context::default();
    for (size, count) in [("small", 10), ("large", 100_000)] {
        let mut evaluation = Evaluation::new(&table, context);
        for at in 0..count {
            for line in [
                format!("HSET {size}:hash field{at} value{at}"),
                format!("SADD {size}:set member{at}"),
                format!("ZADD {size}:sorted {} member{at}", at * 7919 % count),
                format!("RPUSH {size}:list element{at}"),
            ] {
                evaluation
                    .run(&words(&line))
                    .expect("in-memory reads cannot fail");
            }
        }
        evaluation
            .run(&words("SET string 1"))
            .expect("in-memory reads cannot fail");
        let outcome = evaluation.finish();
        context.last_id = outcome.last_id;
        apply(&mut table, outcome.writes);
    }
    table
}

fn commands(c: &mut Criterion) {
    let table = filled();
    for line in [
        "GET string",
        "SET string 2",
        "INCR string",
        "HGET small:hash field5",
        "HSET small:hash field5 new",
        "HGETALL small:hash",
        "HGET large:hash field5",
        "HSET large:hash field5 new",
        "SADD large:set new",
        "ZADD small:sorted 5 new",
        "ZADD large:sorted 5000 new",
        "ZRANK large:sorted member5",
        "ZREVRANGE large:sorted 0 9 WITHSCORES",
        "ZRANGE large:sorted 1000 +inf BYSCORE LIMIT 0 10",
        "ZPOPMIN large:sorted",
        "LPUSH small:list new",
        "LPUSH large:list new",
        "RPOP large:list",
        "LRANGE large:list 0 9",
    ] {
        let args = words(line);
        c.bench_function(line, |bencher| {
            bencher.iter(|| {
                let mut evaluation = Evaluation::new(&table, Context::default());
                let reply = evaluation.run(&args).expect("in-memory reads cannot fail");
                (reply, evaluation.finish())
            });
        });
    }
}

criterion_group!(benches, commands);
criterion_main!(benches);
