//! Measures durable puts per second with 1 and with 64 clients: `cargo run --example put [DIR]`.

#![expect(clippy::disallowed_methods, reason = "it measures time")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{Config, Op, Store, Txn};

const VALUE_BYTES: usize = 1024;
const SEQUENTIAL_PUTS: usize = 2_000;
const CLIENTS: usize = 64;
const PUTS_PER_CLIENT: usize = 500;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "put-example-data".to_owned());
    let started = Instant::now();
    let store = Store::open(Config::new(&dir)).await?;
    println!("open: {:?}, {} keys, revision {}", started.elapsed(), store.status().keys, store.status().revision);

    let mut latencies = Vec::with_capacity(SEQUENTIAL_PUTS);
    for n in 0..SEQUENTIAL_PUTS {
        let started = Instant::now();
        store.txn(put(&format!("sequential/{n}"))).await?;
        latencies.push(started.elapsed());
    }
    report("1 client", latencies.iter().sum(), latencies);

    let started = Instant::now();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let store = store.clone();
            tokio::spawn(async move {
                let mut latencies = Vec::with_capacity(PUTS_PER_CLIENT);
                for n in 0..PUTS_PER_CLIENT {
                    let started = Instant::now();
                    store.txn(put(&format!("client/{client}/{n}"))).await?;
                    latencies.push(started.elapsed());
                }
                Ok::<_, store::Error>(latencies)
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await??);
    }
    report(&format!("{CLIENTS} clients"), started.elapsed(), latencies);
    println!("{:?}", store.status());
    print_memory()?;
    store.shutdown().await?;
    Ok(())
}

fn put(key: &str) -> Txn {
    let op = Op::Put { key: Bytes::from(key.to_owned()), value: Bytes::from(vec![b'v'; VALUE_BYTES]), lease: None };
    Txn { then: vec![op], ..Txn::default() }
}

fn report(label: &str, total: Duration, mut latencies: Vec<Duration>) {
    latencies.sort();
    let latency_at = |percentile: usize| latencies[(latencies.len() - 1) * percentile / 100];
    let rate = latencies.len() as f64 / total.as_secs_f64();
    println!("{label}: {rate:.0} puts/s, p50 {:?}, p99 {:?}", latency_at(50), latency_at(99));
}

fn print_memory() -> std::io::Result<()> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    status
        .lines()
        .filter(|line| line.starts_with("VmRSS") || line.starts_with("VmHWM"))
        .for_each(|line| println!("{line}"));
    Ok(())
}
