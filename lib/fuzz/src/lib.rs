//! A seeded mutation fuzzer. A target may reject an input, but must not panic, hang, or use too much memory or stack.
//!
//! The inputs are the same on every run by default. `FUZZ_SECONDS=600` tries new ones for that long per target.
//! `FUZZ_SEED=7` replays the input of one seed, which a failure prints. `FUZZ_TARGET=expressions` runs one target only.

#![expect(clippy::disallowed_methods, reason = "a timed run reads the clock")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    env,
    num::NonZero,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use fastrand::Rng;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use serde_json::{Map, Value, json};

/// A parser of untrusted input.
pub struct Target {
    pub name: &'static str,
    /// Returns the valid inputs to mutate. JSON is mutated structurally.
    pub corpus: fn() -> Vec<Vec<u8>>,
    pub read: fn(&[u8]),
}

/// The default number of inputs per target.
const DEFAULT_INPUTS: u64 = 50;
/// The CPU time that the process may use during one input. Unlike the elapsed time, it does not grow on a busy machine.
const CPU_LIMIT: Duration = Duration::from_secs(20);
/// Ends an input that is blocked, and so uses no CPU.
const INPUT_TIMEOUT: Duration = Duration::from_secs(300);
/// Memory limit per input, including one-time initialization.
const MEMORY_LIMIT_BYTES: i64 = 256 << 20;
/// The stack size of the server's threads. Unoptimized code needs several times more.
const STACK_SIZE: usize = if cfg!(debug_assertions) { 8 << 20 } else { 2 << 20 };
/// The maximum number of bytes that one mutation adds.
const MAX_GROWTH_BYTES: usize = 64 << 10;

/// Fuzzes all targets, one per CPU at a time.
pub fn run(targets: &[Target]) {
    let selected = env::var("FUZZ_TARGET").ok();
    let targets: Vec<&Target> =
        targets.iter().filter(|target| selected.as_ref().is_none_or(|selected| target.name == selected)).collect();
    let next = AtomicUsize::new(0);
    let worker = || {
        while let Some(target) = targets.get(next.fetch_add(1, Ordering::Relaxed)) {
            fuzz_target(target);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(worker);
        }
    });
}

fn fuzz_target(target: &Target) {
    let env_number = |name: &str| {
        let text = env::var(name).ok()?;
        Some(text.parse::<u64>().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
    };
    let (seconds, seed) = (env_number("FUZZ_SECONDS"), env_number("FUZZ_SEED"));
    let random_seed = || UNIX_EPOCH.elapsed().map_or(0, |now| now.as_micros() as u64);
    let mut seeds = match (seconds, seed) {
        (None, None) => 0..DEFAULT_INPUTS,
        (None, Some(seed)) => seed..seed + 1,
        (Some(_), seed) => seed.unwrap_or_else(random_seed)..u64::MAX,
    };
    let (corpus, started, mut count) = ((target.corpus)(), Instant::now(), 0);
    assert!(!corpus.is_empty(), "{}: the corpus is empty", target.name);
    while seconds.is_none_or(|seconds| started.elapsed().as_secs() < seconds)
        && let Some(seed) = seeds.next()
    {
        let input = Arc::new(input(&corpus, &mut Rng::with_seed(seed)));
        if let Err(failure) = run_input(target, seed, &input) {
            panic!("{} {failure}. FUZZ_SEED={seed} replays this input:\n{}", target.name, input.escape_ascii());
        }
        count += 1;
    }
    println!("{}: {count} inputs", target.name);
}

/// Runs the target on its own thread. The thread's name has the seed, so that even a stack overflow reports it.
fn run_input(target: &Target, seed: u64, input: &Arc<Vec<u8>>) -> Result<(), &'static str> {
    let (done_sender, done_receiver) = mpsc::channel();
    let (read, input) = (target.read, Arc::clone(input));
    let thread = thread::Builder::new().name(format!("{}, FUZZ_SEED={seed}", target.name)).stack_size(STACK_SIZE);
    let spawned = thread.spawn(move || {
        BUDGET.set(MEMORY_LIMIT_BYTES);
        read(&input);
        BUDGET.set(UNBOUNDED);
        let _ = done_sender.send(());
    });
    spawned.expect("a thread");
    let started = Instant::now();
    let cpu_before = cpu_time();
    while started.elapsed() < INPUT_TIMEOUT {
        match done_receiver.recv_timeout(CPU_LIMIT) {
            Ok(()) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return Err("panics"),
            Err(RecvTimeoutError::Timeout) if cpu_time() - cpu_before > CPU_LIMIT => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    Err("takes too long, or too much memory")
}

/// Counts all threads, because a target may pass its input to a server in this process.
fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).expect("the process's resource usage");
    Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs())
}

const UNBOUNDED: i64 = i64::MAX / 2;

thread_local! {
    /// The bytes that this thread may still allocate.
    static BUDGET: Cell<i64> = const { Cell::new(UNBOUNDED) };
    /// The lowest budget since [`PeakMemory::start`].
    static LOWEST_BUDGET: Cell<i64> = const { Cell::new(UNBOUNDED) };
}

/// Measures the most memory that this thread holds at once, in a test that has installed [`BoundedAllocator`].
pub struct PeakMemory {
    initial_budget: i64,
}

impl PeakMemory {
    pub fn start() -> PeakMemory {
        LOWEST_BUDGET.set(BUDGET.get());
        PeakMemory { initial_budget: BUDGET.get() }
    }

    /// Returns the peak so far, above what the thread held at the start.
    pub fn bytes(&self) -> usize {
        (self.initial_budget - LOWEST_BUDGET.get()) as usize
    }
}

/// Wraps the system allocator, and blocks a thread that exceeds its budget so that it times out. Tests that run fuzz
/// targets must install it as their global allocator.
pub struct BoundedAllocator;

fn charge(bytes: i64) {
    // The thread-local is gone while a thread exits, and no limit applies.
    let remaining = BUDGET.try_with(|remaining| {
        remaining.set(remaining.get() - bytes);
        LOWEST_BUDGET.set(LOWEST_BUDGET.get().min(remaining.get()));
        remaining.get()
    });
    if bytes > 0 && remaining.is_ok_and(|remaining| remaining < 0) {
        loop {
            thread::sleep(INPUT_TIMEOUT);
        }
    }
}

// SAFETY: every call is forwarded to the system allocator with the caller's arguments.
unsafe impl GlobalAlloc for BoundedAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        charge(layout.size() as i64);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        charge(layout.size() as i64);
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        charge(-(layout.size() as i64));
        // SAFETY: as above.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        charge(size as i64 - layout.size() as i64);
        // SAFETY: as above.
        unsafe { System.realloc(ptr, layout, size) }
    }
}

/// Picks a corpus entry and mutates it.
fn input(corpus: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = pick(corpus, rng).clone();
    let value = serde_json::from_slice::<Value>(&bytes).ok().filter(|value| value.is_array() || value.is_object());
    let corrupts_bytes = value.is_none() || rng.usize(..10) == 0;
    if let Some(mut value) = value {
        for _ in 0..=rng.usize(..4) {
            let other = serde_json::from_slice(pick(corpus, rng).as_slice()).unwrap_or_default();
            mutate_json(&mut value, &other, rng);
        }
        bytes = value.to_string().into_bytes();
    }
    if corrupts_bytes {
        for _ in 0..=rng.usize(..4) {
            mutate_bytes(&mut bytes, pick(corpus, rng).as_slice(), rng);
        }
    }
    bytes
}

fn pick<'v, T>(choices: &'v [T], rng: &mut Rng) -> &'v T {
    &choices[rng.usize(..choices.len())]
}

/// Strings that tend to break parsers.
const EDGE_CASES: [&str; 24] = [
    "",
    " ",
    "\0",
    "a",
    "-1",
    "0x10",
    "1e999",
    "9223372036854775808",
    "-9223372036854775808",
    "0.0000000000000000001",
    "99999999999999999999Ei",
    "\u{fc}\u{2603}\u{10ffff}",
    "\u{202e}\r\n\t\"\\'`",
    "~1~0/-",
    "a.b/c",
    "../../..",
    "$patch",
    "$setElementOrder/containers",
    "f:metadata",
    "k:{\"name\":\"a\"}",
    "*.*",
    "10.0.0.0/33",
    "0001-01-01T00:00:00Z",
    "self.all(a, self.all(b, a == b))",
];

fn edge_case(rng: &mut Rng) -> Value {
    match rng.usize(..8) {
        0 => Value::Null,
        1 => rng.bool().into(),
        2 => (*pick(&[i64::MIN, -1, 0, 1, 65_536, i64::from(i32::MAX) + 1, i64::MAX], rng)).into(),
        3 => (*pick(&[1e308, -0.5, 1e-300, u64::MAX as f64], rng)).into(),
        4 => pick(&[json!([]), json!({}), json!([null]), json!({"": null}), json!([[]])], rng).clone(),
        5 => pick(&EDGE_CASES, rng).repeat(1 << rng.usize(..12)).into(),
        _ => (*pick(&EDGE_CASES, rng)).into(),
    }
}

/// Mutates a random location in a JSON value.
fn mutate_json(value: &mut Value, other: &Value, rng: &mut Rng) {
    if rng.usize(..4) > 0 {
        let child = match value {
            Value::Array(items) => rng.choice(items),
            Value::Object(fields) => rng.choice(fields.values_mut()),
            _ => None,
        };
        if let Some(child) = child {
            return mutate_json(child, other, rng);
        }
    }
    let size = value.to_string().len() + 8;
    let repetitions = (MAX_GROWTH_BYTES / size).min(1 << rng.usize(..14));
    match (rng.usize(..8), &mut *value) {
        (0, _) => *value = edge_case(rng),
        (1 | 2, _) => *value = subtree(other, rng).clone(),
        // Sometimes nest deeper than parsers allow.
        (3, _) => {
            let is_list = rng.bool();
            let wrap = |inner: Value| if is_list { json!([inner]) } else { json!({ "a": inner }) };
            *value = (0..rng.usize(..140)).fold(value.take(), |inner, _| wrap(inner));
        }
        (4, Value::Array(items)) => rng.shuffle(items),
        (5 | 6, Value::Array(items)) => {
            let original = items.clone();
            (1..repetitions).for_each(|_| items.extend_from_slice(&original));
        }
        (_, Value::Array(items)) => items.push(edge_case(rng)),
        (4, Value::Object(fields)) => {
            let name = rng.choice(fields.keys()).cloned().unwrap_or_default();
            let moved = fields.remove(&name).unwrap_or_default();
            fields.insert((*pick(&EDGE_CASES, rng)).to_owned(), moved);
        }
        (5 | 6, Value::Object(fields)) => {
            let sample = fields.values().next().cloned().unwrap_or_default();
            let extra_fields: Map<String, Value> =
                (0..repetitions).map(|index| (format!("a{index}"), sample.clone())).collect();
            fields.extend(extra_fields);
        }
        (_, Value::Object(fields)) => drop(fields.insert((*pick(&EDGE_CASES, rng)).to_owned(), edge_case(rng))),
        (_, Value::String(text)) => {
            let mut bytes = std::mem::take(text).into_bytes();
            mutate_bytes(&mut bytes, pick(&EDGE_CASES, rng).as_bytes(), rng);
            *text = String::from_utf8_lossy(&bytes).into_owned();
        }
        (_, Value::Number(_) | Value::Bool(_) | Value::Null) => *value = edge_case(rng),
    }
}

/// Picks a random subtree.
fn subtree<'v>(value: &'v Value, rng: &mut Rng) -> &'v Value {
    let child = match value {
        _ if rng.usize(..4) == 0 => None,
        Value::Array(items) => rng.choice(items),
        Value::Object(fields) => rng.choice(fields.values()),
        _ => None,
    };
    child.map_or(value, |child| subtree(child, rng))
}

/// Mutates raw bytes.
fn mutate_bytes(bytes: &mut Vec<u8>, other: &[u8], rng: &mut Rng) {
    let start = rng.usize(..=bytes.len());
    let random_len = |rng: &mut Rng, max: usize| rng.usize(..=max.min(64));
    let end = start + random_len(rng, bytes.len() - start);
    match rng.usize(..7) {
        0 => drop(bytes.drain(start..end)),
        1 => bytes.truncate(start),
        2 => {
            let from = rng.usize(..=other.len());
            let to = from + random_len(rng, other.len() - from);
            drop(bytes.splice(start..end, other[from..to].iter().copied()));
        }
        3 => {
            let chunk = bytes[start..end].repeat(1 << rng.usize(..10));
            drop(bytes.splice(start..start, chunk));
        }
        4 => drop(bytes.splice(start..start, pick(&EDGE_CASES, rng).bytes())),
        // Overwrite one to four bytes with a boundary value, to hit the lengths and numbers of binary formats.
        5 => {
            let number = *pick(&[0, 1, 0x7f, 0x80, 0xff, 0xffff, 1 << 24, u32::MAX >> 1, u32::MAX], rng);
            let written = number.to_be_bytes().into_iter().skip(rng.usize(..4));
            bytes[start..].iter_mut().zip(written).for_each(|(byte, new)| *byte = new);
        }
        _ => bytes[start..end].iter_mut().for_each(|byte| *byte ^= 1 << rng.usize(..8)),
    }
}
