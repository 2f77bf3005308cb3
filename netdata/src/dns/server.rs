//! The cluster DNS server (UDP and TCP).

use std::{io, sync::Arc, time::Duration};

use api::metrics::MetricsPage;
use async_trait::async_trait;
use client::{Client, events::Recorder, state_file::StateFile};
use hickory_proto::{
    op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType},
    serialize::binary::{BinDecoder, BinEncodable, BinEncoder},
};
use hickory_server::{
    net::{runtime::Time, xfer::Protocol},
    server::{Request, RequestHandler, ResponseHandler, ResponseInfo},
    zone_handler::{MessageResponseBuilder, Queries},
};
use k8s_openapi::jiff::Timestamp;
use parking_lot::{Mutex, RwLock};
use tokio::{
    net::{TcpListener, UdpSocket},
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};
use utils::RuntimeThread;

use super::{
    corefile::{Response, RuleOutcome},
    custom,
    egress::DnsEgress,
    forward::{Forwarder, Origin, Transport, now, random_u64},
    misses::{Misses, Outcome},
    resolve::{Resolution, Zone, addresses, normalize},
    settings::Settings,
    sockets::Sockets,
    tcp, udp,
};
use crate::{dev::host_names, proxy::index::Index};

/// Caps UDP responses whatever the client advertises, because fragments are often dropped.
const MAX_UDP_RESPONSE_BYTES: u16 = 1232;

/// Bounds CNAME chains, which may loop.
const MAX_CNAME_CHAIN: usize = 8;

/// The usual domains of home networks, which have no public names. `internal` is absent because clouds have their
/// services there.
const HOME_SUFFIXES: [&str; 5] = [".home", ".home.arpa", ".lan", ".local", ".localdomain"];

/// The shared Service index. `None` until the caches have synced.
pub type SharedIndex = Arc<RwLock<Option<Index>>>;

/// Running cluster DNS. Dropping it ends the queries in flight.
pub struct Server {
    /// Never sent on. Dropping it makes `task` answer the queries in flight, and end.
    stop: watch::Sender<()>,
    task: JoinHandle<()>,
    forwarder: Arc<Forwarder>,
    /// The thread that serves the sockets, kept for as long as the server runs.
    worker: RuntimeThread,
}

/// How long queries wait in the sockets for the index of a starting agent, before cluster names get SERVFAIL. Resolvers
/// give up after that time.
const INDEX_TIMEOUT: Duration = Duration::from_secs(5);
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Lets a query in flight fail over to a second upstream server.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

impl Server {
    /// Serves copies of the sockets, from when the index exists.
    pub(super) async fn start(
        settings: &Settings,
        sockets: &Sockets,
        index: SharedIndex,
        misses: Arc<Mutex<Misses>>,
        egress: Arc<DnsEgress>,
    ) -> io::Result<Server> {
        let forwarder = Arc::new(Forwarder::new(settings.zone.server, settings.resolv_conf.clone()));
        // Both restrict what is forwarded, so they apply from the first query.
        egress.restore().await;
        forwarder.configure(custom::load(&settings.saved_config()).await);
        if let Some(ips) = &settings.dev_host_ips {
            forwarder.dev_host_ips.get_or_init(|| ips.clone());
        }
        let handler = Handler {
            node_name: settings.node_name.as_str().into(),
            zone: Arc::new(settings.zone.clone()),
            index,
            forwarder: Arc::clone(&forwarder),
            misses,
            egress,
        };
        let worker = RuntimeThread::start("dns")?;
        let (socket, listener) = {
            // Register the sockets with the worker's runtime, so that queries are served on its thread.
            let _runtime = worker.handle.enter();
            (UdpSocket::from_std(sockets.udp.try_clone()?)?, TcpListener::from_std(sockets.tcp.try_clone()?)?)
        };
        let (stop, stopped) = watch::channel(());
        let task = worker.handle.spawn(serve(socket, listener, handler, stopped));
        Ok(Server { stop, task, forwarder, worker })
    }

    /// Keeps the custom DNS configuration, such as stub domains, current until dropped. `last_known` persists it for a
    /// start without an API server.
    pub fn poll_config(
        &self,
        client: Client,
        recorder: Recorder,
        last_known: StateFile,
        health: crate::status::NetworkHealth,
    ) -> impl Future<Output = ()> + use<> {
        custom::poll(Arc::clone(&self.forwarder), client, recorder, last_known, health)
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        self.forwarder.metrics.write(page, self.forwarder.cache_len());
    }

    /// Reads no further query, and waits for the responses to those in flight.
    pub async fn stop(self) {
        let Server { stop, task, worker, .. } = self;
        drop(stop);
        _ = timeout(DRAIN_TIMEOUT, task).await;
        drop(worker);
    }
}

async fn serve(socket: UdpSocket, listener: TcpListener, handler: Handler, mut stop: watch::Receiver<()>) {
    let has_index = || handler.index.read().is_some();
    let indexed = async {
        while !has_index() {
            sleep(INDEX_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = stop.changed() => return,
        _ = timeout(INDEX_TIMEOUT, indexed) => {}
    }
    let datagrams = udp::serve(socket, handler.clone(), stop.clone());
    let connections = tcp::serve(listener, handler.clone(), tcp::LIMITS, stop);
    tokio::join!(datagrams, connections);
}

#[derive(Clone)]
struct Handler {
    /// The node that this server runs on.
    node_name: Arc<str>,
    zone: Arc<Zone>,
    /// `None` until the caches have synced; until then NXDOMAIN cannot be returned.
    index: SharedIndex,
    forwarder: Arc<Forwarder>,
    misses: Arc<Mutex<Misses>>,
    egress: Arc<DnsEgress>,
}

/// A response before encoding.
struct Reply {
    code: ResponseCode,
    authoritative: bool,
    truncated: bool,
    answers: Vec<Record>,
    authorities: Vec<Record>,
    additionals: Vec<Record>,
}

impl Reply {
    fn failure(code: ResponseCode) -> Reply {
        Reply {
            code,
            authoritative: false,
            truncated: false,
            answers: Vec::new(),
            authorities: Vec::new(),
            additionals: Vec::new(),
        }
    }

    /// Drops the records that do not fit in the datagram. The encoder would otherwise emit a partial record.
    fn truncate(&mut self, query: &Query, max_size: u16) {
        /// The header, the query type and class, and the EDNS record.
        const FIXED_BYTES: u16 = 12 + 4 + 11;
        /// An AAAA record without its name.
        const AAAA_RECORD_BYTES: u16 = 26;
        // Record names are not compressed against the question section.
        let name_bytes = query.name().iter().map(|label| label.len() as u16 + 1).sum::<u16>() + 1;
        let max_size = max_size.saturating_sub(FIXED_BYTES + name_bytes);
        // Skip the trial encoding in the common case: an address query with at most one record.
        let is_single_record = self.answers.len() + self.authorities.len() + self.additionals.len() <= 1;
        if is_single_record
            && name_bytes + AAAA_RECORD_BYTES <= max_size
            && matches!(query.query_type(), RecordType::A | RecordType::AAAA)
        {
            return;
        }
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        // Give this trial encoder the size limit instead of comparing lengths afterwards. An encoder needs room for a
        // name in full before it compresses it, so only this way does the trial fail at the same record as the real
        // encoding.
        encoder.set_max_size(max_size);
        let mut fits = true;
        let mut retain_fitting = |records: &mut Vec<Record>| {
            let original_len = records.len();
            records.retain(|record| {
                fits = fits && record.emit(&mut encoder).is_ok();
                fits
            });
            records.len() == original_len
        };
        self.truncated |= !(retain_fitting(&mut self.answers) & retain_fitting(&mut self.authorities));
        // Additionals are optional, so dropping them does not set TC.
        retain_fitting(&mut self.additionals);
    }

    /// Returns the target, if this server's own answer is only a CNAME. Upstream servers follow theirs.
    fn unresolved_alias(&self, kind: RecordType) -> Option<Name> {
        let [record] = &*self.answers else { return None };
        let RData::CNAME(alias) = &record.data else { return None };
        let mut target = alias.0.clone();
        target.set_fqdn(true);
        (self.authoritative && kind != RecordType::CNAME).then_some(target)
    }

    fn templated(Response { code, answers, authorities, additionals }: Response) -> Reply {
        Reply { code, authoritative: true, truncated: false, answers, authorities, additionals }
    }

    fn relayed(message: Message) -> Reply {
        Reply {
            code: message.metadata.response_code,
            authoritative: false,
            truncated: message.metadata.truncation,
            answers: message.answers,
            authorities: message.authorities,
            additionals: message.additionals,
        }
    }
}

#[async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(&self, request: &Request, mut responder: R) -> ResponseInfo {
        let started = now();
        let is_uncompressed = request.queries.len() <= 1 && is_uncompressed(request.queries.as_bytes());
        let mut reply = if is_uncompressed { self.reply(request).await } else { Reply::failure(ResponseCode::FormErr) };
        // 512 bytes is the limit of DNS over UDP without EDNS.
        let max_size =
            request.edns.as_ref().map_or(512, |client| client.max_payload().clamp(512, MAX_UDP_RESPONSE_BYTES));
        if let (Protocol::Udp, Ok(info)) = (request.protocol(), request.request_info()) {
            reply.truncate(info.query.original(), max_size);
        }
        let kind = request.request_info().ok().map(|info| info.query.original().query_type());
        self.forwarder.metrics.record(transport(request.protocol()), kind, reply.code, started.elapsed());
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.truncation = reply.truncated;
        metadata.recursion_available = true;
        let edns = request.edns.as_ref().map(|client| {
            let mut edns = Edns::new();
            edns.set_max_payload(max_size).set_dnssec_ok(client.flags().dnssec_ok);
            edns
        });
        // A malformed question is not echoed in the response.
        let empty_queries = if is_uncompressed { None } else { Queries::read(&mut BinDecoder::new(&[]), 0).ok() };
        let builder = MessageResponseBuilder::new(empty_queries.as_ref().unwrap_or(&request.queries), edns.as_ref());
        let response = builder.build(metadata, &reply.answers, &reply.authorities, &[], &reply.additionals);
        match responder.send_response(response).await {
            Ok(info) => info,
            Err(error) => {
                tracing::debug!(%error, "failed to send DNS response");
                ResponseInfo::from(hickory_proto::op::Header { metadata, counts: Default::default() })
            }
        }
    }
}

/// Returns whether the query name has no compression pointer. A pointer could only target the header, and would decode
/// differently when the question is echoed in the response.
fn is_uncompressed(mut question: &[u8]) -> bool {
    const MAX_LABEL_LEN: u8 = 63;
    while let [length @ 1..=MAX_LABEL_LEN, rest @ ..] = question {
        question = rest.get(usize::from(*length)..).unwrap_or_default();
    }
    question.first().is_none_or(|length| *length == 0)
}

fn transport(protocol: Protocol) -> Transport {
    if protocol == Protocol::Udp { Transport::Udp } else { Transport::Tcp }
}

impl Handler {
    async fn reply(&self, request: &Request) -> Reply {
        if request.metadata.op_code != OpCode::Query || request.metadata.message_type != MessageType::Query {
            return Reply::failure(ResponseCode::NotImp);
        }
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return Reply::failure(ResponseCode::BADVERS);
        }
        let Ok(info) = request.request_info() else { return Reply::failure(ResponseCode::FormErr) };
        let query = info.query.original();
        let origin = Origin { transport: transport(info.protocol), client: request.src().ip() };
        if query.query_class() != DNSClass::IN {
            return self.relay(request.as_slice(), origin).await;
        }
        let reply = self.resolve(query, request.as_slice(), origin).await;
        // Programs probe for other types, such as SRV and TXT, and do without them.
        if query.query_type().is_ip_addr() {
            self.record_lookup(query.name(), reply.code, origin);
        }
        reply
    }

    fn record_lookup(&self, name: &Name, code: ResponseCode, origin: Origin) {
        let name = normalize(name);
        let outcome = match code {
            ResponseCode::NoError if !self.zone.is_namespace_name(&name) => Outcome::Resolved,
            ResponseCode::ServFail if self.index.read().is_none() => return,
            _ => Outcome::Failed,
        };
        self.misses.lock().record(origin.client, name, outcome, Timestamp::now().as_second());
    }

    /// Resolves a query and follows its CNAME chain, because not every resolver does so itself.
    async fn resolve(&self, query: &Query, message: &[u8], origin: Origin) -> Reply {
        let kind = query.query_type();
        let (mut reply, mut aliases) = (self.lookup(query.name(), kind, Some(message), origin).await, Vec::new());
        while let Some(target) = reply.unresolved_alias(kind) {
            aliases.append(&mut reply.answers);
            if aliases.len() >= MAX_CNAME_CHAIN {
                break;
            }
            reply = self.lookup(&target, kind, None, origin).await;
        }
        reply.answers.splice(..0, aliases);
        reply
    }

    /// Looks up one name, after the `rewrite` and `template` rules. `message` is the client's query, if it asks for
    /// this name.
    async fn lookup(&self, name: &Name, kind: RecordType, message: Option<&[u8]>, origin: Origin) -> Reply {
        let RuleOutcome { rewritten, response } = self.forwarder.apply_rules(name, kind);
        let Some(question) = rewritten else {
            return match response {
                Some(response) => Reply::templated(response),
                None => self.lookup_records(name, kind, message, origin).await,
            };
        };
        let Ok(new_name) = Name::from_ascii(&question.name) else { return Reply::failure(ResponseCode::ServFail) };
        let mut reply = match response {
            Some(response) => Reply::templated(response),
            None => self.lookup_records(&new_name, question.kind, None, origin).await,
        };
        // Resolvers discard records for a name that they did not ask for.
        for record in reply.answers.iter_mut().filter(|record| record.name == new_name) {
            record.name = name.clone();
        }
        reply
    }

    /// Looks up a name in the cluster's zone, the static hosts, or upstream.
    async fn lookup_records(&self, name: &Name, kind: RecordType, message: Option<&[u8]>, origin: Origin) -> Reply {
        match self.resolve_local(name, kind) {
            Resolution::OutOfZone => self.lookup_outside(name, kind, message, origin).await,
            Resolution::Records { answers, additionals } => self.authoritative_reply(answers, additionals),
            Resolution::NxDomain => self.nx_domain(),
            Resolution::NotSynced => Reply::failure(ResponseCode::ServFail),
        }
    }

    /// Looks up a name among the nodes and upstream. For a name with dots the upstream's answer wins, so that a node
    /// takes over no public name, even while the upstream fails.
    async fn lookup_outside(&self, name: &Name, kind: RecordType, message: Option<&[u8]>, origin: Origin) -> Reply {
        if let Some(reply) = self.dev_host_reply(name, kind, &[host_names::OWN]) {
            return reply;
        }
        let is_single_label = name.num_labels() == 1;
        if is_single_label
            && kind.is_ip_addr()
            && let Some(reply) = self.node_reply(name, kind)
        {
            return reply;
        }
        let reply = match message {
            Some(message) => self.relay(message, origin).await,
            None => self.resolve_upstream(name.clone(), kind, origin).await,
        };
        if reply.code == ResponseCode::NoError {
            return reply;
        }
        if let Some(reply) = self.dev_host_reply(name, kind, &host_names::OF_OTHER_TOOLS) {
            return reply;
        }
        if (reply.code == ResponseCode::NXDomain || self.is_local_name(name))
            && let Some(reply) = self.node_reply(name, kind)
        {
            return reply;
        }
        // musl ends its search at a failure, so it would never ask for the Service's or node's own name.
        let has_failed = matches!(reply.code, ResponseCode::ServFail | ResponseCode::Refused);
        if has_failed && (self.zone.is_search_expansion(name) || self.is_node_search_expansion(name).await) {
            return self.nx_domain();
        }
        reply
    }

    /// Whether `name` is a node's name followed by a search domain. Other domains do not count, or a node `mail` would
    /// make the temporary failure of any `mail.DOMAIN` look permanent.
    async fn is_node_search_expansion(&self, name: &Name) -> bool {
        let labels = name.iter().count();
        for length in 1..labels {
            let Ok(node) = Name::from_labels(name.iter().take(length)) else { continue };
            if !self.is_local_name(&node) || self.node_reply(&node, RecordType::A).is_none() {
                continue;
            }
            // Running pods keep a home domain that the host has lost with its DHCP lease.
            let domain = name.trim_to(labels - length);
            if self.is_local_name(name) || self.forwarder.search_domains().await.contains(&domain) {
                return true;
            }
        }
        false
    }

    /// Whether a node may have `name` while no upstream server says that it is free. This node may have any, since it
    /// controls its own pods anyway.
    fn is_local_name(&self, name: &Name) -> bool {
        let lower = name.to_ascii().to_ascii_lowercase();
        let lower = lower.trim_end_matches('.');
        !lower.contains('.') || lower == &*self.node_name || HOME_SUFFIXES.iter().any(|suffix| lower.ends_with(suffix))
    }

    fn dev_host_reply(&self, name: &Name, kind: RecordType, names: &[&str]) -> Option<Reply> {
        let ips = self.forwarder.dev_host_ips.get().filter(|_| names.contains(&normalize(name).as_str()))?;
        Some(self.authoritative_reply(addresses(name, ips.iter().copied(), kind), Vec::new()))
    }

    fn node_reply(&self, name: &Name, kind: RecordType) -> Option<Reply> {
        let index = self.index.read();
        let ips = self.zone.node_ips(index.as_ref()?, name)?;
        Some(self.authoritative_reply(addresses(name, ips.iter().copied(), kind), Vec::new()))
    }

    fn nx_domain(&self) -> Reply {
        Reply { code: ResponseCode::NXDomain, ..self.authoritative_reply(Vec::new(), Vec::new()) }
    }

    fn resolve_local(&self, name: &Name, kind: RecordType) -> Resolution {
        let index = self.index.read();
        match self.zone.resolve(index.as_ref(), name, kind) {
            Resolution::OutOfZone => {
                let static_ips = self.forwarder.static_hosts(name);
                static_ips.map_or(Resolution::OutOfZone, |ips| Resolution::addresses(name, ips, kind))
            }
            resolution => resolution,
        }
    }

    /// Builds an authoritative reply. Records are rotated at random because many clients use only the first.
    fn authoritative_reply(&self, mut answers: Vec<Record>, additionals: Vec<Record>) -> Reply {
        if let Some(first) = u64::try_from(answers.len()).ok().and_then(|count| random_u64().checked_rem(count)) {
            answers.rotate_left(usize::try_from(first).unwrap_or_default());
        }
        let authorities = if answers.is_empty() { self.zone.authority().into_iter().collect() } else { Vec::new() };
        let code = ResponseCode::NoError;
        Reply { code, authoritative: true, truncated: false, answers, authorities, additionals }
    }

    /// The only way to the upstream servers and their cache.
    async fn relay(&self, question: &[u8], origin: Origin) -> Reply {
        if !self.egress.may_forward(origin) {
            return Reply::failure(ResponseCode::Refused);
        }
        match self.forwarder.resolve(question, origin).await {
            Some(message) => Reply::relayed(message),
            None => Reply::failure(ResponseCode::ServFail),
        }
    }

    /// Resolves a CNAME target or a rewritten name upstream.
    async fn resolve_upstream(&self, name: Name, kind: RecordType, origin: Origin) -> Reply {
        let mut question = Message::query();
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(name, kind));
        match question.to_vec() {
            Ok(bytes) => self.relay(&bytes, origin).await,
            Err(_) => Reply::failure(ResponseCode::ServFail),
        }
    }
}

#[cfg(test)]
mod upstream_tests;

#[cfg(test)]
mod tests {
    use std::{net::IpAddr, path::PathBuf};

    use hickory_proto::rr::rdata::A;

    use super::*;
    use crate::dns::corefile::Corefile;

    #[test]
    fn truncates_at_record_boundary_and_sets_tc() {
        let name = Name::from_ascii("set.default.svc.cluster.local.").expect("a name");
        let record = |last| Record::from_rdata(name.clone(), 5, RData::A(A::new(10, 0, 0, last)));
        // The question takes 35 bytes, the first record 45, and each further one 16 (31 before compression).
        for (count, max_size, expected) in [(25, 512, (25, false)), (26, 512, (25, true)), (26, 1232, (26, false))] {
            let mut reply =
                Reply { answers: (0..count).map(record).collect(), ..Reply::failure(ResponseCode::NoError) };
            reply.truncate(&Query::query(name.clone(), RecordType::A), max_size);
            assert_eq!((reply.answers.len(), reply.truncated), expected, "{count} in {max_size}");
        }
    }

    #[tokio::test]
    async fn rewritten_and_templated_names_resolve_to_services() {
        let (mut index, server) = (Index::default(), IpAddr::from([10, 96, 0, 10]));
        let service = serde_json::json!({"metadata": {}, "spec": {"clusterIP": "10.96.0.1"}});
        let service = Arc::new(serde_json::from_value(service).expect("a Service"));
        index.set_service(&client::Key::new("default", "kubernetes"), Some(service));
        let forwarder = Arc::new(Forwarder::new(server, PathBuf::new()));
        let rules = "rewrite name api.home.test kubernetes.default.svc.cluster.local\n\
                     template IN ANY apps.test {\nanswer \"{{ .Name }} 60 IN CNAME api.home.test.\"\n}";
        forwarder.configure(Corefile::parse([("home.override", rules)]));
        let zone = Zone { domain: "cluster.local".to_owned(), networks: Vec::new(), server };
        let handler = Handler {
            node_name: "a".into(),
            zone: Arc::new(zone),
            index: Arc::new(RwLock::new(Some(index))),
            forwarder,
            misses: Arc::default(),
            egress: DnsEgress::unrestricted(),
        };
        let address = "api.home.test. 5 IN A 10.96.0.1";
        for (name, expected) in [
            ("api.home.test.", vec![address]),
            ("a.apps.test.", vec!["a.apps.test. 60 IN CNAME api.home.test.", address]),
        ] {
            let query = Query::query(Name::from_ascii(name).expect("a name"), RecordType::A);
            let reply = handler.resolve(&query, &[], Origin { transport: Transport::Udp, client: server }).await;
            assert_eq!(Vec::from_iter(reply.answers.iter().map(ToString::to_string)), expected);
        }
    }

    #[test]
    fn detects_compressed_query_name() {
        for (question, expected) in [
            (&b"\x01a\x02\xc0\x02\0\0\x01\0\x01"[..], true),
            (b"\0\0\x02\0\x01", true),
            (b"", true),
            (b"\xc0\x02\0\x01\0\x01", false),
            (b"\x01a\xc0\x04\0\x01\0\x01", false),
        ] {
            assert_eq!(is_uncompressed(question), expected, "{question:?}");
        }
    }

    #[tokio::test]
    async fn idle_tcp_connections_are_limited_and_lock_nobody_out() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let zone = Arc::new(Zone { domain: "cluster.local".to_owned(), networks: Vec::new(), server: address.ip() });
        let forwarder = Arc::new(Forwarder::new(address.ip(), PathBuf::new()));
        let handler = Handler {
            node_name: "a".into(),
            zone,
            index: Arc::new(RwLock::new(Some(Index::default()))),
            forwarder,
            misses: Arc::default(),
            egress: DnsEgress::unrestricted(),
        };
        let limits = utils::connection_limits::Limits { total: 2, per_client: 1 };
        let (_stop, stopped) = watch::channel(());
        tokio::spawn(tcp::serve(listener, handler, limits, stopped));
        let mut idle = tokio::net::TcpStream::connect(address).await.expect("a connection");
        let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
        assert!(matches!(idle.read(&mut [0]).await, Ok(0) | Err(_)));
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii("ns.dns.cluster.local.").expect("a name"), RecordType::A));
        let query = query.to_vec().expect("a query");
        for (query, expected) in [(&query[..], (ResponseCode::NoError, 1)), (&query[..14], (ResponseCode::FormErr, 0))]
        {
            stream.write_all(&[&[0, query.len() as u8][..], query].concat()).await.expect("sent");
            let mut response = vec![0; stream.read_u16().await.expect("a length").into()];
            stream.read_exact(&mut response).await.expect("a response");
            let response = Message::from_vec(&response).expect("a message");
            assert_eq!((response.metadata.response_code, response.answers.len()), expected);
        }
    }
}
