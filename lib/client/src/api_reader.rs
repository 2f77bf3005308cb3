//! Paged lists from any Kubernetes API server, through a connection that the caller provides.
//!
//! Commands read other clusters too, with a kubeconfig's credentials and with limits and error texts of their own, so
//! they cannot use [`Client`](crate::Client).

use api::{
    json::{items_mut, str_field},
    meta,
    resource::ApiResource,
};
use http::StatusCode;
use serde_json::Value;

use crate::{client::ACCEPT_JSON, dynamic::resource_path, request::with_query};

/// As in kubectl.
const PAGE_SIZE: usize = 500;
/// For a list whose continue token expires.
const MAX_LIST_ATTEMPTS: usize = 4;

/// Sends the requests of [`list_all`] and of [`Discovery`](crate::Discovery).
pub trait ApiReader {
    type Error: From<ResponseError>;

    /// Gets a path with its query. `action` describes the request in errors, such as "list pods".
    fn get_json(
        &self,
        url: &str,
        accept: &str,
        action: &str,
    ) -> impl Future<Output = Result<Value, Self::Error>> + Send;

    /// The status with which the server refused a request. `None` for any other failure.
    fn status_of(error: &Self::Error) -> Option<StatusCode>;
}

/// A fault in the content of a successful response.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error("cannot list {plural}: an object in the response has no name")]
    UnnamedObject { plural: String },
    #[error("cannot list {plural}: the server returned the same page again")]
    RepeatedPage { plural: String },
    #[error("cannot discover {api_version}: the server's list of its resources is stale")]
    StaleDiscovery { api_version: String },
}

/// Lists one namespace, or all if `namespace` is empty. Every object has its `apiVersion` and `kind`.
pub async fn list_all<R: ApiReader>(
    reader: &R,
    resource: &ApiResource,
    namespace: &str,
) -> Result<Vec<Value>, R::Error> {
    for _ in 1..MAX_LIST_ATTEMPTS {
        match list_pages(reader, resource, namespace).await {
            Err(error) if R::status_of(&error) == Some(StatusCode::GONE) => {}
            result => return result,
        }
    }
    list_pages(reader, resource, namespace).await
}

async fn list_pages<R: ApiReader>(reader: &R, resource: &ApiResource, namespace: &str) -> Result<Vec<Value>, R::Error> {
    let path = resource_path(resource, namespace, "").to_string();
    let action = format!("list {}", resource.plural);
    let mut objects = Vec::new();
    let mut token = String::new();
    loop {
        let url = with_query(path.clone(), &[("limit", PAGE_SIZE.to_string()), ("continue", token.clone())]);
        let mut page = reader.get_json(&url, ACCEPT_JSON, &action).await?;
        for object in items_mut(&mut page, "items") {
            if meta::name(object).is_empty() {
                return Err(ResponseError::UnnamedObject { plural: resource.plural.to_string() }.into());
            }
            object["apiVersion"] = resource.api_version().into();
            object["kind"] = resource.kind.to_string().into();
            objects.push(object.take());
        }
        let next_token = str_field(&page["metadata"], "continue");
        if next_token.is_empty() {
            return Ok(objects);
        }
        if next_token == token {
            return Err(ResponseError::RepeatedPage { plural: resource.plural.to_string() }.into());
        }
        token = next_token.to_owned();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq)]
    pub(crate) enum Failure {
        Status(StatusCode),
        NoResponse,
        Content(String),
    }

    impl From<ResponseError> for Failure {
        fn from(error: ResponseError) -> Failure {
            Failure::Content(error.to_string())
        }
    }

    /// A URL and its response.
    type Exchange = (&'static str, Result<Value, Failure>);

    /// Expects requests for these URLs, in this order.
    pub(crate) struct Script(Mutex<VecDeque<Exchange>>);

    impl Script {
        pub(crate) fn new(exchanges: impl IntoIterator<Item = Exchange>) -> Script {
            Script(Mutex::new(exchanges.into_iter().collect()))
        }
    }

    impl ApiReader for Script {
        type Error = Failure;

        async fn get_json(&self, url: &str, _accept: &str, _action: &str) -> Result<Value, Failure> {
            let (expected, response) = self.0.lock().pop_front().expect("no further request");
            assert_eq!(url, expected);
            response
        }

        fn status_of(error: &Failure) -> Option<StatusCode> {
            match error {
                Failure::Status(status) => Some(*status),
                Failure::NoResponse | Failure::Content(_) => None,
            }
        }
    }

    const FIRST: &str = "/api/v1/namespaces/shop/pods?limit=500&continue=";
    const SECOND: &str = "/api/v1/namespaces/shop/pods?limit=500&continue=a%2Bb";

    fn page(name: &str, token: &str) -> Result<Value, Failure> {
        Ok(json!({"metadata": {"continue": token}, "items": [{"metadata": {"name": name}}]}))
    }

    async fn list_pods(exchanges: impl IntoIterator<Item = Exchange>) -> Result<Vec<Value>, Failure> {
        let pods = ApiResource {
            group: "".into(),
            version: "v1".into(),
            kind: "Pod".into(),
            plural: "pods".into(),
            namespaced: true,
            has_conversion_webhook: false,
        };
        list_all(&Script::new(exchanges), &pods, "shop").await
    }

    #[tokio::test]
    async fn starts_again_when_the_continue_token_expires() {
        let exchanges = [
            (FIRST, page("deleted", "a+b")),
            (SECOND, Err(Failure::Status(StatusCode::GONE))),
            (FIRST, page("a", "a+b")),
            (SECOND, page("b", "")),
        ];
        let pod = |name: &str| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}});
        assert_eq!(list_pods(exchanges).await, Ok(vec![pod("a"), pod("b")]));
    }

    #[tokio::test]
    async fn refuses_repeated_pages_and_unnamed_objects() {
        let failure = |cause: &str| Err(Failure::Content(format!("cannot list pods: {cause}")));
        let repeated = list_pods([(FIRST, page("a", "a+b")), (SECOND, page("a", "a+b"))]).await;
        assert_eq!(repeated, failure("the server returned the same page again"));
        assert_eq!(list_pods([(FIRST, page("", ""))]).await, failure("an object in the response has no name"));
    }
}
