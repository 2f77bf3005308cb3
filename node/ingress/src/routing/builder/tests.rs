use std::ptr;

use api::net::{ingress_class, middleware};
use http::Request;
use ingress_config::{
    Middlewares, acme,
    hosts::{CATCH_ALL_ANNOTATION, OWNERS_ANNOTATION, SHARED_HOSTS_ANNOTATION},
};
use serde_json::{Value, from_value, json};

use super::*;
use crate::routing::table::{Route, spread};

const NAMESPACES: [&str; 4] = ["a", "b", "c", "d"];
const NGINX_ANNOTATIONS: [&str; 13] = [
    "",
    "",
    "use-regex=true",
    "rewrite-target=/x",
    "canary=true canary-weight=50",
    "auth-type=basic auth-secret=users",
    "auth-tls-secret=ca",
    "auth-url=invalid",
    "whitelist-source-range=10.0.0.0/8",
    "ssl-passthrough=true",
    "from-to-www-redirect=true",
    "server-alias=HOST",
    "app-root=/app",
];

/// Like the caches, it keeps the allocation of an object that does not change.
#[derive(Default)]
struct Cluster {
    inputs: Inputs,
    class_annotations: BTreeMap<&'static str, String>,
}

impl Cluster {
    fn put_ingress(&mut self, ingress: Value) {
        let ingress: Arc<Ingress> = from_value(ingress).expect("an Ingress");
        self.delete_ingress(object::uid(&*ingress));
        self.inputs.ingresses.push(ingress);
        self.inputs.ingresses.sort_by_key(|it| it.metadata.uid.clone());
    }

    fn delete_ingress(&mut self, uid: &str) {
        self.inputs.ingresses.retain(|it| object::uid(&**it) != uid);
    }

    fn set_middleware(&mut self, resource: &str, namespace: &str, name: &str, spec: Option<Value>) {
        let objects = Arc::make_mut(self.inputs.middlewares.get_or_insert_default());
        let by_key = objects.entry(resource.to_owned()).or_default();
        let key = (namespace.to_owned(), name.to_owned());
        match spec {
            Some(spec) => by_key.insert(key, Arc::new(json!({"spec": spec}))),
            None => by_key.remove(&key),
        };
    }

    fn annotate_class(&mut self, name: &'static str, value: Option<String>) {
        match value {
            Some(value) => self.class_annotations.insert(name, value),
            None => self.class_annotations.remove(name),
        };
        let metadata = json!({"name": "minik8s", "annotations": self.class_annotations});
        let class = json!({"metadata": metadata, "spec": {"controller": ingress_class::CONTROLLER}});
        self.inputs.classes = vec![from_value(class).expect("a class")];
    }

    fn table_from_scratch(&self) -> RouteTable {
        let middlewares = self.inputs.middlewares.as_deref().map(Middlewares::from_objects).unwrap_or_default();
        let environment = Environment::new(&self.inputs.classes, Arc::new(middlewares));
        build(&sources(&self.inputs, &self.inputs.ingresses, &environment), &mut Patterns::default())
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 += 1;
        spread(self.0, limit)
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Mostly one that no other namespace names.
    fn host(&mut self, namespace: &str) -> String {
        let other = self.pick(&NAMESPACES);
        match self.below(60) {
            0 => String::new(),
            1 => format!("*.{other}.org"),
            2 | 3 => format!("x.{other}.org"),
            _ => format!("{}.{namespace}.org", self.pick(&["x", "y", "www.x"])),
        }
    }

    fn ingress(&mut self, namespace: &str, name: &str) -> Value {
        let mut ingress = ingress(namespace, name, &self.host(namespace), self.pick(&["/", "/app", "/a.*"]));
        let annotations = self.pick(&NGINX_ANNOTATIONS).replace("HOST", &self.host(namespace));
        let metadata = &mut ingress["metadata"];
        metadata["creationTimestamp"] = json!(format!("200{}-01-01T00:00:00Z", self.below(4)));
        for (name, value) in annotations.split(' ').filter_map(|pair| pair.split_once('=')) {
            metadata["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = json!(value);
        }
        match self.below(12) {
            0..3 => metadata["annotations"][middleware::ANNOTATION] = json!(format!("{namespace}-m@kubernetescrd")),
            3 => metadata["annotations"][middleware::ANNOTATION] = json!("a-m@kubernetescrd"),
            4 => metadata["annotations"][acme::REQUEST_ANNOTATION] = json!("true"),
            5 => metadata["annotations"]["traefik.ingress.kubernetes.io/router.priority"] = json!("100"),
            6 => metadata["deletionTimestamp"] = json!("2010-01-01T00:00:00Z"),
            _ => {}
        }
        let spec = &mut ingress["spec"];
        match self.below(30) {
            0 => spec["defaultBackend"] = backend(),
            1 => spec["tls"] = json!([{"secretName": name}]),
            2 | 3 => spec["ingressClassName"] = json!("missing"),
            4..14 => spec["tls"] = json!([{"hosts": [self.host(namespace)], "secretName": name}]),
            _ => {}
        }
        ingress
    }

    fn change(&mut self, cluster: &mut Cluster) {
        let namespace = self.pick(&NAMESPACES);
        let name = self.pick(&["one", "two", "three"]);
        let other = self.pick(&NAMESPACES);
        let is_set = self.below(4) > 0;
        match self.below(20) {
            0..9 => cluster.put_ingress(self.ingress(namespace, name)),
            9..12 => cluster.delete_ingress(&format!("{namespace}/{name}")),
            12..16 => {
                let spec = match self.below(3) {
                    0 => json!({"basicAuth": {"secret": name}}),
                    1 => json!({"chain": {"middlewares": [{"name": "n"}]}}),
                    _ => allow_list(self.below(200)),
                };
                let resource = self.pick(&["old", "present"]);
                cluster.set_middleware(resource, namespace, self.pick(&["m", "n"]), is_set.then_some(spec));
            }
            16..19 => {
                let record = json!({namespace: [format!("x.{other}.org"), "_"]}).to_string();
                cluster.annotate_class(OWNERS_ANNOTATION, is_set.then_some(record));
            }
            _ => {
                let (name, value) = match self.below(3) {
                    0 => (SHARED_HOSTS_ANNOTATION, format!("x.{namespace}.org")),
                    1 => (CATCH_ALL_ANNOTATION, namespace.to_owned()),
                    _ => (middleware::NAMESPACES_ANNOTATION, "a".to_owned()),
                };
                cluster.annotate_class(name, is_set.then_some(value));
            }
        }
    }
}

fn ingress(namespace: &str, name: &str, host: &str, path: &str) -> Value {
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend()}]);
    json!({"metadata": {"namespace": namespace, "name": name, "uid": format!("{namespace}/{name}"), "annotations": {}},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}})
}

fn backend() -> Value {
    json!({"service": {"name": "web", "port": {"number": 80}}})
}

fn allow_list(network: u64) -> Value {
    json!({"ipAllowList": {"sourceRange": [format!("10.{network}.0.0/16")]}})
}

fn route<'t>(table: &'t RouteTable, host: &str) -> Option<&'t Route> {
    let (request, ()) = Request::get("/").body(()).expect("a request").into_parts();
    table.ports[&80].find(None, host, &request).ok().map(|(_, route)| route)
}

#[test]
fn table_equals_one_built_from_scratch() {
    let mut partial_updates = 0;
    for seed in 0..20_u64 {
        let mut random = Random(seed << 32);
        let mut cluster = Cluster::default();
        cluster.annotate_class(OWNERS_ANNOTATION, Some("{}".to_owned()));
        let mut builder = TableBuilder::default();
        for step in 0..60 {
            for _ in 0..=random.below(2) {
                random.change(&mut cluster);
            }
            let update = builder.update(cluster.inputs.clone());
            partial_updates += usize::from(update.is_some_and(|update| update.namespaces.is_some()));
            let actual = builder.table.describe();
            let expected = cluster.table_from_scratch().describe();
            let difference = actual.iter().zip(&expected).find(|(actual, expected)| actual != expected);
            assert_eq!(difference, None, "seed {seed}, step {step}");
            assert_eq!(actual.len(), expected.len(), "seed {seed}, step {step}");
        }
    }
    assert!(partial_updates > 100, "only {partial_updates} updates have kept any routes");
}

#[test]
fn change_compiles_only_the_ingresses_of_its_namespace() {
    fn site(namespace: &str, name: &str) -> Value {
        let mut site = ingress(namespace, name, &format!("{name}.{namespace}.org"), "/");
        site["metadata"]["annotations"][middleware::ANNOTATION] = json!(format!("{namespace}-m@kubernetescrd"));
        site
    }
    let mut cluster = Cluster::default();
    cluster.annotate_class(OWNERS_ANNOTATION, Some("{}".to_owned()));
    let mut hosts = vec!["new.n0.org".to_owned()];
    for namespace in (0..20).map(|index| format!("n{index}")) {
        cluster.set_middleware("present", &namespace, "m", Some(allow_list(0)));
        for name in ["one", "two"] {
            cluster.put_ingress(site(&namespace, name));
            hosts.push(format!("{name}.{namespace}.org"));
        }
    }
    let mut builder = TableBuilder::default();
    assert!(builder.update(cluster.inputs.clone()).is_some());
    let mut compiled = |cluster: &Cluster| {
        let old = Arc::clone(&builder.table);
        let Some(Update { table, .. }) = builder.update(cluster.inputs.clone()) else { return 0 };
        let address = |table: &RouteTable, host: &str| route(table, host).map(ptr::from_ref);
        hosts.iter().filter(|host| address(&old, host) != address(&table, host)).count()
    };

    cluster.put_ingress(site("n0", "new"));
    assert_eq!(compiled(&cluster), 3, "a new host");
    cluster.annotate_class(OWNERS_ANNOTATION, Some(r#"{"n0": ["new.n0.org"]}"#.to_owned()));
    assert_eq!(compiled(&cluster), 0, "its owner is recorded");
    let mut with_status = site("n0", "new");
    with_status["status"] = json!({"loadBalancer": {}});
    cluster.put_ingress(with_status);
    assert_eq!(compiled(&cluster), 0, "its status");
    cluster.set_middleware("present", "n7", "m", Some(allow_list(1)));
    assert_eq!(compiled(&cluster), 2, "a Middleware");
    cluster.put_ingress(ingress("n1", "other", "new.n0.org", "/"));
    assert_eq!(compiled(&cluster), 41, "a host of another namespace");
}
