//! Startup, readiness and liveness probes.
//!
//! - [`state`]: applies thresholds to results (pure)
//! - [`check`]: one exec, HTTP, TCP or gRPC attempt; `address` and [`http`]: its target and HTTP client
//! - [`run`]: the loop of one probe of one container attempt; [`metrics`]: its results and durations

mod address;
pub mod check;
pub mod http;
pub mod metrics;
pub mod state;

use std::{
    net::IpAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use check::{ProbeError, Success};
use client::events::EventNote;
use k8s_openapi::api::core::v1::{Container, Probe};
use metrics::ProbeMetrics;
use runtime::ContainerId;
use state::{ThresholdCounter, Verdict};
use tokio::{sync::mpsc, time::Instant};

use crate::backend::ContainerRuntime;

/// The first retry delay of a startup or readiness probe that has not succeeded yet; it doubles. A 10 s period must not
/// delay a pod that is ready in 10 ms. Fast retries end with the first period.
const INITIAL_FAST_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Passing probes run at multiples of this, so that those of different pods share a wake-up. It divides every period,
/// so a probe is delayed only once. A longer tick would run so many commands at once that they might time out.
const TICK: Duration = Duration::from_millis(250);
static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ProbeKind {
    Startup,
    Readiness,
    Liveness,
}

impl ProbeKind {
    pub fn name(self) -> &'static str {
        match self {
            ProbeKind::Startup => "Startup",
            ProbeKind::Readiness => "Readiness",
            ProbeKind::Liveness => "Liveness",
        }
    }
}

/// A probe's report to the pod worker.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    pub container: String,
    /// The container's attempt (its restart count), not the probe's.
    pub attempt: u32,
    pub kind: ProbeKind,
    /// Set when the verdict changed.
    pub verdict: Option<Verdict>,
    /// Set unless the probe passed without a warning.
    pub event: Option<EventNote>,
}

/// All that one probe needs to know.
#[derive(Clone)]
pub struct ProbeSpec {
    pub kind: ProbeKind,
    pub probe: Probe,
    pub container: Container,
    pub attempt: u32,
    pub id: ContainerId,
    pub ip: Option<IpAddr>,
    /// The container's uptime, so that an agent restart does not repeat the initial delay.
    pub age: Duration,
    pub metrics: Arc<ProbeMetrics>,
}

/// Returns the part of a container that its probe refers to.
pub fn needed_fields(container: &Container, probe: &Probe) -> Container {
    let env = probe.exec.as_ref().and_then(|_| container.env.clone());
    Container { name: container.name.clone(), ports: container.ports.clone(), env, ..Container::default() }
}

/// Probes until the task is aborted or the receiver is dropped.
///
/// The spec and the attempts are boxed to keep this future small while it sleeps.
pub async fn run(spec: Box<ProbeSpec>, runtime: Arc<dyn ContainerRuntime>, reports: mpsc::Sender<Report>) {
    let seconds = |value: Option<i32>, default: i32| {
        Duration::from_secs(u64::try_from(value.unwrap_or(default).max(0)).unwrap_or_default())
    };
    let period = seconds(spec.probe.period_seconds, 10).max(Duration::from_secs(1));
    let timeout = seconds(spec.probe.timeout_seconds, 1).max(Duration::from_secs(1));
    let delay = seconds(spec.probe.initial_delay_seconds, 0).saturating_sub(spec.age);
    let mut counter = ThresholdCounter::new(spec.kind, &spec.probe);
    let mut fast_retry_delay =
        (spec.kind != ProbeKind::Liveness && delay.is_zero()).then_some(INITIAL_FAST_RETRY_DELAY);
    let started = Instant::now();
    let mut due = started + delay;
    loop {
        tokio::time::sleep_until(due).await;
        // A pod that a backup has frozen cannot respond, which says nothing about its health.
        let attempt_started = Instant::now().into_std();
        let was_frozen = || runtime.was_frozen_since(&spec.id.pod_uid, attempt_started);
        let result =
            if was_frozen() { None } else { Some(Box::pin(check::attempt(&spec, runtime.as_ref(), timeout)).await) };
        due = (due + period).max(Instant::now());
        let Some(result) = result.filter(|result| result.is_ok() || !was_frozen()) else { continue };
        if let (Err(_), Some(retry_delay)) = (&result, fast_retry_delay.filter(|_| started.elapsed() < period)) {
            // These early attempts do not count: a slow start must not look like a failure.
            let retry_at = Instant::now() + retry_delay;
            fast_retry_delay = (retry_delay * 2 < period).then_some(retry_delay * 2);
            due = retry_at;
            continue;
        }
        fast_retry_delay = None;
        if result.is_ok() {
            due = round_up_to_tick(due, *FIRST_TICK);
        }
        spec.metrics.record(&result, attempt_started.elapsed());
        let kind = spec.kind.name();
        let unhealthy = |text: String| Some(EventNote::warning("Unhealthy", format!("{kind} probe {text}")));
        let (verdict, event) = match result {
            Ok(Success::Plain) => (counter.record(true), None),
            Ok(Success::Warning(text)) => (
                counter.record(true),
                Some(EventNote::warning("ProbeWarning", format!("{kind} probe warning: {text}"))),
            ),
            Err(ProbeError::Failed(reason)) => (counter.record(false), unhealthy(format!("failed: {reason}"))),
            // Errors are discarded, as by the kubelet: they count neither as a success nor as a failure.
            Err(ProbeError::Errored(reason)) => {
                (None, unhealthy(format!("errored and resulted in unknown state: {reason}")))
            }
            Err(error @ ProbeError::Incomplete(_)) => {
                (None, unhealthy(format!("errored and resulted in failure state: {error}")))
            }
        };
        if verdict.is_some() || event.is_some() {
            let container = spec.container.name.clone();
            let report = Report { container, attempt: spec.attempt, kind: spec.kind, verdict, event };
            if reports.send(report).await.is_err() {
                return;
            }
        }
        if spec.kind == ProbeKind::Startup && verdict == Some(Verdict::Passing) {
            return;
        }
    }
}

fn round_up_to_tick(time: Instant, first_tick: Instant) -> Instant {
    let nanos = time.saturating_duration_since(first_tick).as_nanos();
    time + Duration::from_nanos((nanos.next_multiple_of(TICK.as_nanos()) - nanos) as u64)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use serde_json::json;

    use super::*;
    use crate::pod::FakeRuntime;

    #[test]
    fn ticks_never_make_a_probe_early_and_keep_its_period() {
        let first_tick = Instant::now();
        let at = |millis| first_tick + Duration::from_millis(millis);
        for (due, expected) in [(0, 0), (1, 250), (249, 250), (1250, 1250), (1251, 1500)] {
            assert_eq!(round_up_to_tick(at(due), first_tick), at(expected), "{due}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempts_count_from_the_second_period_on() {
        utils::tls::install_provider();
        // Accepts connections but never responds.
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = silent.local_addr().expect("an address").port();
        let probe = json!({"httpGet": {"port": port}, "periodSeconds": 1, "timeoutSeconds": 1});
        let spec = ProbeSpec {
            kind: ProbeKind::Readiness,
            probe: serde_json::from_value(probe).expect("a probe"),
            container: Container::default(),
            attempt: 0,
            id: ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt: 0 },
            ip: Some(IpAddr::from([127, 0, 0, 1])),
            age: Duration::ZERO,
            metrics: Arc::default(),
        };
        let (reports, mut received) = mpsc::channel(1);
        let started = Instant::now();
        let prober = tokio::spawn(run(Box::new(spec), FakeRuntime::new(), reports));
        assert!(received.recv().await.expect("a report").event.is_some());
        // The limit rules out five uncounted fast retries, each of which would wait for the 1 s timeout.
        assert!(started.elapsed() < Duration::from_secs(6), "{:?}", started.elapsed());
        prober.abort();
    }

    fn liveness(probe: serde_json::Value) -> ProbeSpec {
        let mut probe: Probe = serde_json::from_value(probe).expect("a probe");
        probe.failure_threshold = Some(1);
        ProbeSpec {
            kind: ProbeKind::Liveness,
            probe,
            container: Container::default(),
            attempt: 0,
            id: ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt: 0 },
            ip: Some(IpAddr::from([127, 0, 0, 1])),
            age: Duration::ZERO,
            metrics: Arc::default(),
        }
    }

    async fn first_report(spec: ProbeSpec, runtime: Arc<dyn ContainerRuntime>) -> Report {
        utils::tls::install_provider();
        let (reports, mut received) = mpsc::channel(1);
        let prober = tokio::spawn(run(Box::new(spec), runtime, reports));
        let report = tokio::time::timeout(Duration::from_secs(60), received.recv()).await;
        prober.abort();
        report.expect("in time").expect("a report")
    }

    fn assert_discarded(report: &Report) {
        let event = &report.event.as_ref().expect("an event").message;
        assert!(report.verdict.is_none() && event.starts_with("Liveness probe errored"), "{report:?}");
    }

    #[tokio::test]
    async fn discards_a_probe_that_cannot_be_run() {
        // Expands to about 4 MiB, more than exec accepts.
        let mut oversized = liveness(json!({"exec": {"command": ["$(V)".repeat(200)]}}));
        let env = json!([{"name": "V", "value": "x".repeat(20 << 10)}]);
        oversized.container.env = serde_json::from_value(env).expect("variables");
        for spec in [
            liveness(json!({"httpGet": {"port": "unknown"}})),
            liveness(json!({"tcpSocket": {"port": "unknown"}})),
            liveness(json!({})),
            ProbeSpec { ip: None, ..liveness(json!({"grpc": {"port": 1}})) },
            oversized,
        ] {
            assert_discarded(&first_report(spec, FakeRuntime::new()).await);
        }
    }

    #[tokio::test]
    async fn discards_an_exec_probe_when_the_shim_does_not_respond() {
        use runtime::{Runtime, RuntimeConfig};

        let tmp = tempfile::tempdir().expect("a directory");
        let config = RuntimeConfig {
            data_dir: tmp.path().join("data"),
            run_dir: tmp.path().join("run"),
            node_name: "node".to_owned(),
            log_rotation: Default::default(),
            cgroup: "node-5a6b7c8d".to_owned(),
            cgroups: Default::default(),
            disable_default_seccomp: false,
            registries: Default::default(),
            shim_exe: Some("/bin/true".into()),
            handlers: Default::default(),
            sysctls: Default::default(),
        };
        let runtime = Arc::new(Runtime::open(config).expect("a runtime"));
        let spec = liveness(json!({"exec": {"command": ["true"]}}));
        let pod_dir = tmp.path().join("run/pods/u");
        let bundle = pod_dir.join("containers").join(spec.id.local_name());
        std::fs::create_dir_all(&bundle).expect("a bundle");
        std::fs::write(bundle.join("config.json"), r#"{"process": {}}"#).expect("a configuration");
        // First there is no shim, then one that never reads its socket.
        assert_discarded(&first_report(spec.clone(), runtime.clone()).await);
        let _stalled =
            std::os::unix::net::UnixListener::bind(pod_dir.join(runtime::protocol::SOCKET)).expect("a socket");
        assert_discarded(&first_report(spec, runtime).await);
    }
}
