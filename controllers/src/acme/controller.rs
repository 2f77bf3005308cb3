//! The ACME controller's loop. It runs only with `--acme-email`, and has one order in flight at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use api::{meta::time::rfc3339, net::gateway::GatewayGraph};
use client::{Heartbeat, events::EventNote, object, watchdog::CONTROLLER_STALL_TIMEOUT};
use ingress_config::acme::{CHALLENGE_PORT, FAILED_REASON, challenges, class_name, is_enabled};
use tokio::time::{sleep, timeout};

use super::{
    Config,
    backoff::Backoff,
    certificate::{Certificate, SecretState},
    dns01,
    error::Error,
    http01::{self, Solver},
    metrics,
    order::{self, Processing},
    plan,
    renewal_info::RenewalSchedule,
    requests::{self, Event, Request},
    secret_cache::SecretCache,
    storage::Storage,
    transport::Transport,
    watches::Watches,
};
use crate::{
    ControllerId,
    framework::{builder::ControllerBuilder, executor::Executor, runner},
    loadbalancer::listening_addresses,
};

const NAME: &str = "acme-controller";
/// Lets one `kubectl apply` finish, so that objects that share a Secret cause one order.
const DEBOUNCE: Duration = Duration::from_secs(1);
const API_RETRY_SECONDS: i64 = 10;
/// Without the wait for DNS propagation.
const ORDER_TIMEOUT: Duration = Duration::from_secs(420);
/// Events expire after an hour, so lasting warnings are repeated. This is also the longest sleep, because timers stand
/// still while a machine is suspended.
const REPEAT_SECONDS: i64 = 20 * 60;

pub fn start(builder: &mut ControllerBuilder<'_>, config: Option<&Config>) {
    let executor = builder.executor.clone();
    let Some(config) = config else {
        // That controller has the cache of IngressClasses anyway.
        if builder.enabled.contains(ControllerId::Ingress) {
            builder.tasks.spawn(mark_disabled(executor));
        }
        return;
    };
    let heartbeat = executor.client.watchdog().register(format!("controller/{NAME}"), CONTROLLER_STALL_TIMEOUT);
    let storage = Storage::new(executor.client.clone(), config.issuer());
    let controller = AcmeController { executor, config: config.clone(), storage };
    builder.tasks.spawn(async move {
        client::supervise(&heartbeat, || controller.run(&heartbeat)).await;
    });
}

/// Removes what an earlier leader with `--acme-email` left on the IngressClass.
async fn mark_disabled(Executor { client, caches, .. }: Executor) {
    let classes = caches.ingress_classes.synced().await;
    while is_enabled(&classes.list()) && http01::reset(&client, false).await.is_err() {
        sleep(Duration::from_secs(API_RETRY_SECONDS.unsigned_abs())).await;
    }
}

struct AcmeController {
    executor: Executor,
    config: Config,
    storage: Storage,
}

/// When each current warning was last recorded, by its object's UID and its message.
type Reported = BTreeMap<(Option<String>, String), i64>;

/// What the loop keeps between reconciles.
#[derive(Default)]
struct State {
    reported: Reported,
    renewals: RenewalSchedule,
    /// When to remove the TXT records of earlier orders. `None` if there are none.
    clean_up_at: Option<i64>,
    processing: Processing,
    secrets: SecretCache,
}

impl AcmeController {
    async fn run(&self, heartbeat: &Heartbeat) {
        let mut watches = Watches::start(&self.executor);
        let mut state = State { clean_up_at: Some(0), ..State::default() };
        loop {
            heartbeat.beat();
            let result = heartbeat.while_waiting(Box::pin(self.reconcile(&mut watches, &mut state))).await;
            let seconds = result.unwrap_or_else(|error| {
                tracing::warn!(controller = NAME, %error, "failed to reconcile; retrying");
                API_RETRY_SECONDS
            });
            let delay = Duration::from_secs(seconds.clamp(0, REPEAT_SECONDS).unsigned_abs());
            if heartbeat.while_waiting(timeout(delay, watches.changed())).await.is_ok() {
                sleep(DEBOUNCE).await;
            }
        }
    }

    /// Returns the seconds until the next reconcile.
    async fn reconcile(&self, watches: &mut Watches, state: &mut State) -> client::Result<i64> {
        let State { reported, renewals, clean_up_at, processing, secrets } = state;
        if clean_up_at.is_some_and(|time| time <= now()) {
            *clean_up_at = self.remove_dns_records().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to update the list of TXT records of ACME challenges; retrying");
                Some(now() + API_RETRY_SECONDS)
            });
        }
        let Executor { client, caches, .. } = &self.executor;
        // Without the Gateways, their hosts would seem unused.
        let Some(objects) = watches.observe(client) else { return Ok(REPEAT_SECONDS) };
        let classes = caches.ingress_classes.synced().await.list();
        let built_in = class_name();
        let has_class = classes.iter().any(|class| object::name(&**class) == built_in);
        // An interrupted order leaves its challenges behind.
        if has_class && (!is_enabled(&classes) || !challenges(&classes).is_empty()) {
            http01::reset(client, true).await?;
        }
        let ingresses = caches.ingresses.synced().await.list();
        let namespaces = caches.namespaces.synced().await.list();
        let graph = GatewayGraph { objects: &objects, namespaces: &namespaces };
        let requests = requests::collect(&ingresses, &classes, graph, &self.config.dns);
        if !has_class {
            let message = format!(
                "Cannot order or renew certificates: IngressClass {built_in:?}, which carries the challenges, is \
                 missing. A server recreates it at its next start, at the latest"
            );
            let (note, mut warnings) = (EventNote::warning(FAILED_REASON, message), requests.refusals);
            warnings.extend(requests.by_secret.values().flat_map(|request| request.events(&note)));
            self.warn(warnings, reported);
            return Ok(REPEAT_SECONDS);
        }
        let unchanged = watches.track(requests.by_secret.keys().chain([&self.storage.state_key]).cloned().collect());
        secrets.retain(&unchanged);
        processing.0.retain(|secret, _| requests.by_secret.contains_key(secret));
        let mut states = Vec::new();
        for request in requests.by_secret.values() {
            states.push((request, secrets.get(&self.storage, &request.secret).await?));
        }
        self.apply_renewal_info(renewals, &mut states).await;
        let backoff = self.storage.backoff().await?;
        let plan = plan::plan(&states, &backoff, now());
        self.warn([requests.refusals, plan.warnings].concat(), reported);
        let Some(request) = plan.order else {
            let wake_at = [plan.wake_at, renewals.next_check(), *clean_up_at].into_iter().flatten().min();
            return Ok(wake_at.map_or(REPEAT_SECONDS, |time| time - now()));
        };
        if request.hosts.iter().any(|host| self.config.dns.covers(host)) {
            *clean_up_at = Some(0);
        }
        let state = states.iter().find(|(other, _)| other.secret == request.secret);
        let current = state.and_then(|(_, state)| state.certificate());
        // The next reconcile may come before the event for the new certificate, and must not order it again.
        secrets.forget(&request.secret);
        self.attempt(request, current, backoff, processing).await.map(|()| 0)
    }

    /// Returns when to try again, if some are left.
    async fn remove_dns_records(&self) -> client::Result<Option<i64>> {
        let records = self.storage.dns_records().await?;
        if records.is_empty() {
            return Ok(None);
        }
        let remaining = dns01::remove(&self.config.dns, records, now()).await;
        self.storage.save_dns_records(&remaining).await?;
        Ok((!remaining.is_empty()).then(|| now() + REPEAT_SECONDS))
    }

    /// Moves each renewal to the time that the CA suggests.
    async fn apply_renewal_info(&self, renewals: &mut RenewalSchedule, states: &mut [(&Request, SecretState)]) {
        renewals.track(states.iter().filter_map(|(_, state)| state.certificate()), now());
        if renewals.next_check().is_some_and(|time| time <= now()) {
            match Transport::new(&self.config, Arc::default()) {
                Ok(transport) => renewals.refresh(&transport, &self.config.directory, now()).await,
                Err(error) => renewals.fail(&error, now()),
            }
        }
        for (_, state) in states {
            if let SecretState::Issued(certificate) = state {
                certificate.renew_at = renewals.renew_at(certificate);
            }
        }
    }

    /// Runs an order and stores its outcome. The next plan turns a failure into events.
    async fn attempt(
        &self,
        request: &Request,
        current: Option<&Certificate>,
        mut backoff: Backoff,
        processing: &mut Processing,
    ) -> client::Result<()> {
        backoff.begin(request, now());
        self.storage.save_backoff(&backoff).await?;
        let (name, retry_after) = (&request.secret.name, Arc::new(AtomicI64::new(0)));
        self.inform(request, "CertificateOrdered", format!("Ordering a certificate for Secret {name:?}"));
        match self.issue(request, current, &mut backoff, Arc::clone(&retry_after), processing).await {
            Ok(certificate) => {
                metrics::count_issued();
                backoff.succeed(request);
                let message = format!("Secret {name:?} has a certificate until {}", rfc3339(certificate.not_after));
                self.inform(request, "CertificateIssued", message);
            }
            Err(error) => {
                tracing::warn!(secret = %request.secret, %error, "failed to get a certificate");
                metrics::count_failed();
                backoff.fail(request, &error.to_string(), retry_after.load(Ordering::Relaxed), now());
            }
        }
        self.storage.save_backoff(&backoff).await?;
        // Last, because this change also makes the nodes load a new Secret.
        http01::reset(&self.executor.client, true).await
    }

    async fn issue(
        &self,
        request: &Request,
        current: Option<&Certificate>,
        backoff: &mut Backoff,
        retry_after: Arc<AtomicI64>,
        processing: &mut Processing,
    ) -> Result<Certificate, Error> {
        let unexpected = |text: &str| Error::Unexpected(text.to_owned());
        let nodes = self.executor.caches.nodes.synced().await.list();
        let node_addresses = listening_addresses(&nodes, &BTreeSet::from([CHALLENGE_PORT]));
        let solver = Solver { client: &self.executor.client, config: &self.config, node_addresses };
        let transport = Transport::new(&self.config, retry_after)?;
        let limit = ORDER_TIMEOUT + self.config.dns.propagation_timeout;
        let order = Box::pin(async {
            let finalized = match processing.take(request) {
                Some(finalized) => finalized,
                None => order::run(request, current, transport, &self.storage, &solver).await?,
            };
            processing.download(request, finalized).await
        });
        let pair = timeout(limit, order).await.map_err(|_| unexpected("did not complete the order in time"))??;
        let certificate = pair.certificate().filter(|certificate| request.hosts.is_subset(&certificate.hosts));
        let certificate = certificate.ok_or_else(|| unexpected("sent a certificate that does not match the order"))?;
        backoff.count_issued(request, certificate.renew_at, now());
        self.storage.save_certificate(&request.secret, &pair).await?;
        if certificate.renew_at <= now() {
            return Err(unexpected("sent a certificate that is already due for renewal; check the server's clock"));
        }
        Ok(certificate)
    }

    fn inform(&self, request: &Request, reason: &'static str, message: String) {
        for (object, note) in request.events(&EventNote::normal(reason, message)) {
            self.executor.recorder.record(NAME, object, note);
        }
    }

    fn warn(&self, warnings: Vec<Event>, reported: &mut Reported) {
        let (previous, now) = (std::mem::take(reported), now());
        for (object, note) in warnings {
            let key = (object.uid.clone(), note.message.clone());
            let recent = previous.get(&key).copied().filter(|time| now - time < REPEAT_SECONDS);
            if reported.insert(key, recent.unwrap_or(now)).is_none() && recent.is_none() {
                self.executor.recorder.record(NAME, object, note);
            }
        }
    }
}

fn now() -> i64 {
    runner::now().as_second()
}
