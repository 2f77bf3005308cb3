//! Lists that use a selector index, compared with a plain scan.

use api::meta::selector::{FieldSelector, Selector};

use super::*;
use crate::storage::select::MIN_INDEXED_OBJECTS;

/// Secrets are encrypted at rest, and have a selectable field.
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const OBJECTS: usize = 2 * MIN_INDEXED_OBJECTS;

fn random_labels(rng: &mut fastrand::Rng) -> Value {
    let mut value = || rng.choice([None, Some(""), Some("1"), Some("2")]).unwrap();
    json!({"a": value(), "b": value()})
}

/// Creates, relabels or deletes a Secret.
async fn change(cluster: &Cluster, rng: &mut fastrand::Rng, index: usize) {
    let (uri, metadata) = (format!("{SECRETS}/s{index}"), json!({"labels": random_labels(rng)}));
    if cluster.get(&uri, "").await.code == 404 {
        let secret = json!({"metadata": {"name": format!("s{index}")}, "type": rng.choice(["x", "y"])});
        assert_eq!(cluster.call("POST", SECRETS, secret).await.code, 201);
    } else if rng.bool() {
        return assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
    }
    assert_eq!(cluster.patch(&uri, "merge-patch", json!({"metadata": metadata})).await.code, 200);
}

async fn read_pages(cluster: &Cluster, query: &str, revision: &str) -> Vec<Value> {
    let (mut items, mut position) = (Vec::new(), format!("resourceVersion={revision}&resourceVersionMatch=Exact"));
    loop {
        let page = cluster.get(&format!("{SECRETS}?{query}&{position}"), "").await.body;
        items.extend_from_slice(page["items"].as_array().unwrap_or_else(|| panic!("{query}: {page}")));
        let Some(token) = page["metadata"]["continue"].as_str() else { return items };
        position = format!("continue={token}");
    }
}

#[tokio::test]
async fn indexed_lists_equal_plain_scans() {
    let (cluster, mut rng) = (Cluster::start().await, fastrand::Rng::with_seed(1));
    for index in 0..OBJECTS {
        change(&cluster, &mut rng, index).await;
    }
    let mut full_lists = Vec::new();
    for round in 0..300 {
        let index = rng.usize(..OBJECTS);
        change(&cluster, &mut rng, index).await;
        if round % 100 == 99 {
            let store = cluster.server.app.storage.store.raw();
            store.compact(store.snapshot().revision()).await.unwrap();
            full_lists.clear();
        }
        if round % 5 == 0 || full_lists.is_empty() {
            full_lists.push(cluster.get(SECRETS, "").await.body);
        }
        let labels = ["", "a=1", "a=", "a=1,b=2", "a=1,a=2", "a=2,b!=1", "b", "b>1", "!a", "a in (1,2),b in (2,2,3)"];
        let labels = rng.choice(labels).unwrap();
        let fields = rng.choice(["", "", "type=x", "type=y", "type!=x"]).unwrap();
        let limit = rng.choice([0, 3, 50]).unwrap();
        let query = format!("labelSelector={labels}&fieldSelector={fields}&limit={limit}");

        let full_list = rng.choice(&full_lists).unwrap();
        let (labels, fields) = (Selector::parse(labels).unwrap(), FieldSelector::parse(fields).unwrap());
        let mut expected = full_list["items"].as_array().unwrap().clone();
        expected.retain(|item| labels.matches_object(item) && kinds::catalog::core("secrets").matches(&fields, item));
        let escaped = query.replace(' ', "%20").replace('>', "%3E");
        let found = read_pages(&cluster, &escaped, api::meta::resource_version(full_list)).await;
        assert!(found == expected, "round {round}, {query}: {} items, expected {}", found.len(), expected.len());
    }
}

#[tokio::test]
async fn remaining_item_count_follows_changing_page_sizes() {
    let (cluster, mut rng) = (Cluster::start().await, fastrand::Rng::with_seed(1));
    for index in 0..7 {
        change(&cluster, &mut rng, index).await;
    }
    let mut token = String::new();
    for (limit, remaining) in [(1, Some(6)), (3, Some(3)), (2, Some(1)), (1, None)] {
        let page = cluster.get(&format!("{SECRETS}?limit={limit}&continue={token}"), "").await.body;
        assert_eq!(page["metadata"]["remainingItemCount"].as_u64(), remaining, "{page}");
        token = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
    }
}
