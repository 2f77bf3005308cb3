//! Looks through existing objects without their content, a page at a time.

use admin_client::{RETRY_PERIOD, retry};
use api::json::{items_mut, str_field};
use client::dynamic::resource_path;
use reporting::Result;
use reqwest::{Method, StatusCode, header::ACCEPT};
use serde_json::Value;

use super::client::TrashClient;

const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
/// The metadata of one object can have 256 KiB of annotations, so each page's size sets the length of the next.
const PAGE_BYTES: usize = 256 << 10;
const FIRST_PAGE_OBJECTS: usize = 16;
const MAX_PAGE_OBJECTS: usize = 500;
/// For a list whose continue token expires.
const MAX_RESTARTS: usize = 3;

/// Visits the metadata of the objects of the kind of `example`, in one namespace, or in all if that is empty. It may
/// visit an object twice. A kind that is not served, such as that of a deleted CRD, has no objects.
pub async fn for_each(
    client: TrashClient<'_>,
    example: &Value,
    namespace: &str,
    mut visit: impl FnMut(Value),
) -> Result<()> {
    let TrashClient { cluster, reporter } = client;
    let Ok(resource) = cluster.resource(example) else { return Ok(()) };
    let path = resource_path(resource, namespace, "").to_string();
    let action = format!("list {}", resource.plural);
    let mut limit = FIRST_PAGE_OBJECTS;
    let mut token = String::new();
    let mut restarts = 0;
    loop {
        let encoded: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
        let url = format!("{path}?limit={limit}&continue={encoded}");
        let fetch = || cluster.admin.request(Method::GET, &url).header(ACCEPT, METADATA_LIST).fetch(&action);
        let json = match retry(RETRY_PERIOD, reporter, fetch).await {
            Err(error) if error.status() == Some(StatusCode::GONE) && restarts < MAX_RESTARTS => {
                restarts += 1;
                token.clear();
                continue;
            }
            json => json?,
        };
        limit = (limit * PAGE_BYTES / json.len().max(1)).clamp(1, MAX_PAGE_OBJECTS);
        let mut page: Value = serde_json::from_slice(&json)?;
        for object in items_mut(&mut page, "items") {
            object["apiVersion"] = example["apiVersion"].clone();
            object["kind"] = example["kind"].clone();
            visit(object.take());
        }
        token = str_field(&page["metadata"], "continue").to_owned();
        if token.is_empty() {
            return Ok(());
        }
    }
}
