use std::{cell::Cell, collections::BTreeMap};

use api::net::gateway::{CONTROLLER, Objects};
use ingress_config::hosts::{CATCH_ALL_ANNOTATION, RecordReader, SHARED_HOSTS_ANNOTATION};
use serde_json::from_value;

use super::*;
use crate::{framework::plan::Action, testing::at};

const CLASS: &str = "minik8s";

/// The controller and the objects that it reads and writes.
#[derive(Default)]
struct Cluster {
    tracker: OwnerTracker,
    ingresses: Ingresses,
    gateways: Objects,
    /// By the name of the class or namespace.
    annotations: BTreeMap<String, BTreeMap<String, String>>,
    has_old_nodes: bool,
    now: i64,
    bytes_written: usize,
}

#[derive(Default)]
struct Ingresses {
    /// By the second of their creation.
    by_age: BTreeMap<i64, Arc<Ingress>>,
    /// How many the controller has read.
    read: Cell<usize>,
}

impl IngressLookup for Ingresses {
    fn all(&self) -> Vec<Arc<Ingress>> {
        self.read.set(self.read.get() + self.by_age.len());
        self.by_age.values().cloned().collect()
    }

    fn with_host(&self, host: &str) -> Vec<Arc<Ingress>> {
        let found = Vec::from_iter(self.by_age.values().filter(|it| ingress_hosts(it).contains(host)).cloned());
        self.read.set(self.read.get() + found.len());
        found
    }
}

impl Cluster {
    /// Twenty of its hosts make a record that needs a journal.
    fn with_long_hosts(count: i64) -> Cluster {
        let mut cluster = Cluster::default();
        for index in 0..count {
            cluster.put(1000 + index, "filler", &format!("{index:0>240}.test"));
        }
        cluster.settle();
        cluster.compact();
        cluster
    }

    fn put(&mut self, created: i64, namespace: &str, host: &str) {
        self.delete(created);
        let metadata = json!({"namespace": namespace, "creationTimestamp": at(created).to_string()});
        let ingress: Ingress = from_value(json!({"metadata": metadata, "spec": {"rules": [{"host": host}]}})).unwrap();
        self.tracker.touch(ingress_hosts(&ingress));
        self.ingresses.by_age.insert(created, Arc::new(ingress));
    }

    fn delete(&mut self, created: i64) {
        if let Some(old) = self.ingresses.by_age.remove(&created) {
            self.tracker.touch(ingress_hosts(&old));
        }
    }

    fn put_gateway(&mut self, namespace: &str, hostname: &str) {
        let listeners = json!([{"name": "web", "port": 80, "protocol": "HTTP", "hostname": hostname}]);
        for (plural, namespace, spec) in [
            ("gatewayclasses", "", json!({"controllerName": CONTROLLER})),
            ("gateways", namespace, json!({"gatewayClassName": "x", "listeners": listeners})),
        ] {
            let metadata = json!({"namespace": namespace, "name": "x", "creationTimestamp": at(4).to_string()});
            let object = Arc::new(json!({"metadata": metadata, "spec": spec}));
            self.gateways.insert(plural.to_owned(), [((namespace.to_owned(), "x".to_owned()), object)].into());
        }
    }

    fn annotation(&self, object: &str, name: &str) -> Option<&str> {
        self.annotations.get(object)?.get(name).map(String::as_str)
    }

    fn annotate(&mut self, object: &str, name: &str, value: Option<&str>) {
        let annotations = self.annotations.entry(object.to_owned()).or_default();
        match value {
            Some(value) => annotations.insert(name.to_owned(), value.to_owned()),
            None => annotations.remove(name),
        };
    }

    fn object(&self, name: &str) -> Value {
        json!({"metadata": {"name": name, "annotations": self.annotations.get(name).cloned().unwrap_or_default()}})
    }

    fn classes(&self) -> Vec<Arc<IngressClass>> {
        vec![from_value(self.object(CLASS)).unwrap()]
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        from_value(json!([self.object(COPY_NAMESPACE), self.object(JOURNAL_NAMESPACE)])).unwrap()
    }

    fn stored(&self) -> HostOwners {
        HostOwners::stored(&self.classes(), &self.namespaces())
    }

    fn plan(&mut self) -> Plan {
        let classes = self.classes();
        let namespaces = self.namespaces();
        let graph = GatewayGraph { objects: &self.gateways, namespaces: &namespaces };
        let sources = ClaimSources { classes: &classes, graph, ingresses: &self.ingresses };
        plan(&mut self.tracker, Input { sources, has_old_nodes: self.has_old_nodes, now: at(self.now) })
    }

    /// Applies one plan, and returns whether it had a write.
    fn reconcile(&mut self) -> bool {
        let plan = self.plan();
        for write in plan.writes() {
            let Action::Merge { target, patch, .. } = &write.action else { panic!("not a patch") };
            for (name, value) in patch["metadata"]["annotations"].as_object().unwrap() {
                self.annotate(&target.name, name, value.as_str());
            }
            self.bytes_written += self.object(&target.name).to_string().len();
        }
        !plan.steps.is_empty()
    }

    fn settle(&mut self) {
        assert!((0..6).any(|_| !self.reconcile()), "the record does not settle: {:?}", self.annotations);
    }

    /// Lets all timers expire.
    fn compact(&mut self) {
        self.now += 100;
        self.settle();
    }
}

#[test]
fn edited_older_ingress_does_not_take_a_host() {
    for long_hosts in [0, 20] {
        let mut cluster = Cluster::with_long_hosts(long_hosts);
        cluster.put(1, "tenant", "own.org");
        cluster.put(2, "shop", "shop.org");
        assert!(cluster.reconcile());
        // A new leader.
        cluster.tracker = OwnerTracker::default();
        cluster.put(1, "tenant", "shop.org");
        cluster.settle();
        assert_eq!(cluster.stored().recorded_owner("shop.org"), Some("shop"));
        assert_eq!(cluster.stored().recorded_owner("own.org"), None);
    }
}

#[test]
fn upgrade_shares_only_the_hosts_that_were_shared() {
    let mut cluster = Cluster::default();
    cluster.put(1, "a", "both.org");
    cluster.put(2, "b", "both.org");
    cluster.put(4, "a", "a.org");
    cluster.settle();
    cluster.put(2, "c", "both.org");
    cluster.put(3, "b", "a.org");
    cluster.settle();
    assert_eq!(cluster.annotation(CLASS, OWNERS_ANNOTATION), Some(r#"{"a":["a.org","both.org"]}"#));
    assert_eq!(cluster.annotation(CLASS, SHARED_HOSTS_ANNOTATION), Some("both.org"));
}

#[test]
fn new_class_gets_the_owners_of_the_deleted_one() {
    for long_hosts in [0, 20] {
        let mut cluster = Cluster::with_long_hosts(long_hosts);
        cluster.put(2, "shop", "shop.org");
        cluster.settle();
        cluster.annotations.remove(CLASS);
        cluster.put(1, "tenant", "shop.org");
        cluster.settle();
        assert!(HostOwners::recorded(&cluster.classes()).owns("shop", "shop.org"));
    }
}

#[test]
fn new_host_costs_the_same_at_any_size() {
    let cost = |long_hosts| {
        let mut cluster = Cluster::with_long_hosts(long_hosts);
        let mut reader = RecordReader::default();
        reader.update(&cluster.classes(), &cluster.namespaces());
        cluster.ingresses.read.set(0);
        cluster.bytes_written = 0;
        for index in 0..20 {
            let host = format!("{index}.org");
            cluster.put(index, "shop", &host);
            cluster.settle();
            let update = reader.update(&cluster.classes(), &cluster.namespaces());
            assert!(!update.is_parsed && reader.owners().owns("shop", &host));
            assert_eq!(Vec::from_iter(update.changed_hosts), [host]);
        }
        [cluster.ingresses.read.get(), cluster.bytes_written]
    };
    assert_eq!(cost(20), cost(200));
}

#[test]
fn journal_is_compacted_after_a_delay_or_for_an_old_node() {
    for (seconds, has_old_nodes, is_compacted) in [(9, false, false), (10, false, true), (0, true, true)] {
        let mut cluster = Cluster::with_long_hosts(20);
        cluster.put(1, "shop", "shop.org");
        cluster.settle();
        assert_eq!(cluster.plan().after, Some(COMPACTION_DELAY));
        cluster.now += seconds;
        cluster.has_old_nodes = has_old_nodes;
        cluster.settle();
        assert_eq!(HostOwners::recorded(&cluster.classes()).owns("shop", "shop.org"), is_compacted);
        cluster.compact();
        assert_eq!(cluster.annotation(JOURNAL_NAMESPACE, JOURNAL_ANNOTATION), None);
    }
}

#[test]
fn reader_with_the_previous_record_loses_no_owner() {
    let mut cluster = Cluster::with_long_hosts(20);
    let previous = cluster.classes();
    for (created, host) in [(1, "first.org"), (2, "second.org")] {
        cluster.put(created, "shop", host);
        cluster.settle();
        cluster.now += 10;
        cluster.settle();
    }
    let owners = HostOwners::stored(&previous, &cluster.namespaces());
    assert!(owners.owns("shop", "first.org") && owners.owns("shop", "second.org"));
}

#[test]
fn journal_does_not_override_the_record_of_a_rollback() {
    let mut cluster = Cluster::with_long_hosts(20);
    cluster.put(1, "tenant", "shop.org");
    cluster.settle();
    cluster.put(2, "shop", "shop.org");
    cluster.annotate(CLASS, OWNERS_ANNOTATION, Some(r#"{"shop":["shop.org"]}"#));
    assert!(cluster.stored().owns("shop", "shop.org"));
    cluster.settle();
    assert!(cluster.stored().owns("shop", "shop.org"));
}

#[test]
fn full_record_settles_and_takes_the_host_of_another_namespace() {
    let mut cluster = Cluster::with_long_hosts(600);
    cluster.put(1, "filler", &format!("{:z>240}.test", ""));
    cluster.put(2, "shop", "shop.org");
    cluster.settle();
    cluster.compact();
    assert!(cluster.annotation(CLASS, OWNERS_ANNOTATION).unwrap().len() < 129 << 10);
    assert!(HostOwners::recorded(&cluster.classes()).owns("shop", "shop.org"));
}

#[test]
fn touched_hosts_are_decided_as_all_hosts_are() {
    const HOSTS: [&str; 8] = ["", "x.org", "a.x.org", "b.x.org", "c.a.x.org", "*.org", "*.x.org", "*.a.x.org"];
    for seed in 0..40 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::with_long_hosts(20);
        for step in 0..80 {
            for _ in 0..rng.usize(1..4) {
                let namespace = ["a", "b", "c"][rng.usize(..3)];
                let host = HOSTS[rng.usize(..HOSTS.len())];
                match rng.usize(..24) {
                    0 => cluster.annotate(CLASS, SHARED_HOSTS_ANNOTATION, Some(host)),
                    1 => cluster.annotate(CLASS, CATCH_ALL_ANNOTATION, rng.bool().then_some(namespace)),
                    2 => cluster.now += rng.i64(0..70),
                    3 => cluster.has_old_nodes = rng.usize(..4) == 0,
                    4 | 5 => cluster.put_gateway(namespace, host),
                    // Its writes fail.
                    6..9 => drop(cluster.plan()),
                    9..14 => cluster.delete(rng.i64(0..8)),
                    _ => cluster.put(rng.i64(0..8), namespace, host),
                }
            }
            let namespaces = cluster.namespaces();
            let graph = GatewayGraph { objects: &cluster.gateways, namespaces: &namespaces };
            let expected = HostOwners::decide(&cluster.ingresses.all(), &cluster.classes(), graph).to_record();
            cluster.reconcile();
            assert_eq!(cluster.stored().to_record(), expected, "seed {seed}, step {step}");
        }
    }
}
