//! Compares discovery with Kubernetes' own, which `make update-kubernetes` writes to `testdata/discovery.txt`.

use api::json::items;

use super::*;

const UPSTREAM: &str = include_str!("../../testdata/discovery.txt");

/// What minik8s deliberately does not serve, as the failing test prints it. Give each entry's reason in a comment.
const LEFT_OUT: &[&str] = &[];

#[tokio::test]
async fn serves_every_default_resource_of_kubernetes() {
    let cluster = Cluster::start().await;
    assert!(UPSTREAM.contains("\nv1 pods "));
    assert_eq!(missing(&cluster, UPSTREAM).await, LEFT_OUT, "serve what is missing, or list it in LEFT_OUT");
}

#[tokio::test]
async fn comparison_finds_what_is_not_served() {
    let cluster = Cluster::start().await;
    let table = "new.k8s.io/v1 things\nv1 pods/new\nv1 pods namespaced=true verbs=get,new shortNames=po,new";
    let expected = ["new.k8s.io/v1 things", "v1 pods/new", "v1 pods verbs=new", "v1 pods shortNames=new"];
    assert_eq!(missing(&cluster, table).await, expected);
}

/// Lists the resources and field values of `table` that discovery lacks.
async fn missing(cluster: &Cluster, table: &str) -> Vec<String> {
    let mut missing = Vec::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let [api_version, name, fields @ ..] = words.as_slice() else { panic!("malformed line: {line}") };
        let prefix = if api_version.contains('/') { "apis" } else { "api" };
        let list = cluster.get(&format!("/{prefix}/{api_version}"), "").await.body;
        let Some(resource) = items(&list, "resources").iter().find(|resource| resource["name"] == *name) else {
            missing.push(format!("{api_version} {name}"));
            continue;
        };
        for field in fields {
            let (key, values) = field.split_once('=').expect("FIELD=VALUES");
            let absent = values.split(',').filter(|value| !has_value(&resource[key], value));
            missing.extend(absent.map(|value| format!("{api_version} {name} {key}={value}")));
        }
    }
    missing
}

fn has_value(field: &Value, expected: &str) -> bool {
    match field {
        Value::Array(values) => values.iter().any(|value| value == expected),
        Value::Bool(value) => expected.parse::<bool>() == Ok(*value),
        value => value == expected,
    }
}
