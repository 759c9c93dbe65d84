//! Runs concurrent puts or gets against etcd and prints the operations per second.
//!
//!     rkv-ct-etcd put|get CALLERS SECONDS ENDPOINT...
//!
//! Like rkv's Rust client, all callers share one connection per node. Each caller has one request
//! in flight and rotates through the nodes. Only the messages needed from etcd's `rpc.proto` are
//! declared.

use std::error::Error;
use std::time::{Duration, Instant};

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// Size of the key space.
const KEYS: usize = 100_000;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

/// The response header is ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// Reads are linearizable by default.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

async fn call<Q, A>(channel: Channel, path: &'static str, request: Q) -> Result<A, Box<dyn Error>>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let (path, codec) = (
        PathAndQuery::from_static(path),
        ProstCodec::<Q, A>::default(),
    );
    let answer = grpc
        .unary(tonic::Request::new(request), path, codec)
        .await?;
    Ok(answer.into_inner())
}

async fn work(
    channels: Vec<Channel>,
    caller: usize,
    callers: usize,
    puts: bool,
    until: Instant,
) -> Result<u64, Box<dyn Error>> {
    let mut at = caller * KEYS / callers;
    let mut done = 0;
    while Instant::now() < until {
        at = (at + 7_919) % KEYS;
        let key = format!("key:{at:012}").into_bytes();
        let channel = channels[(caller + done as usize) % channels.len()].clone();
        if puts {
            let value = vec![b'v'; 100];
            let PutResponse {} =
                call(channel, "/etcdserverpb.KV/Put", PutRequest { key, value }).await?;
        } else {
            let _: RangeResponse =
                call(channel, "/etcdserverpb.KV/Range", RangeRequest { key }).await?;
        }
        done += 1;
    }
    Ok(done)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [what, callers, seconds, endpoints @ ..] = &args[..] else {
        return Err("usage: rkv-ct-etcd put|get CALLERS SECONDS ENDPOINT...".into());
    };
    let (callers, seconds): (usize, f64) = (callers.parse()?, seconds.parse()?);
    let mut channels = Vec::new();
    for endpoint in endpoints {
        let endpoint = Endpoint::from_shared(endpoint.clone())?.tcp_nodelay(true);
        channels.push(endpoint.connect().await?);
    }
    let begun = Instant::now();
    let until = begun + Duration::from_secs_f64(seconds);
    let local = tokio::task::LocalSet::new();
    let all = local.run_until(async {
        let work = |caller| work(channels.clone(), caller, callers, what == "put", until);
        let tasks: Vec<_> = (0..callers)
            .map(|caller| tokio::task::spawn_local(work(caller)))
            .collect();
        let mut all = 0;
        for task in tasks {
            all += task.await??;
        }
        Ok::<u64, Box<dyn Error>>(all)
    });
    println!("{}", all.await? as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}
