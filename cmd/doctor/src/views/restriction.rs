//! Stored restrictions that cannot be read. The API server and the nodes skip them, so they fail open.

use serde::Deserialize;
use serde_json::Value;

use crate::{
    Cluster, Ref, Resource,
    cluster::{ADMISSION, NETWORKING},
};

pub struct Unreadable {
    pub kind: String,
    /// `None` if the whole list cannot be read.
    pub object: Option<Ref>,
    pub error: String,
}

impl Cluster {
    /// The lists to pass to [`Cluster::check_restrictions`].
    pub fn restrictions() -> [Resource<'static>; 7] {
        [
            Resource::new(ADMISSION, "MutatingWebhookConfiguration"),
            Resource::new(ADMISSION, "ValidatingWebhookConfiguration"),
            Resource::new(ADMISSION, "MutatingAdmissionPolicy"),
            Resource::new(ADMISSION, "MutatingAdmissionPolicyBinding"),
            Resource::new(ADMISSION, "ValidatingAdmissionPolicy"),
            Resource::new(ADMISSION, "ValidatingAdmissionPolicyBinding"),
            Resource::new(NETWORKING, "NetworkPolicy"),
        ]
    }

    /// Records the items of a list in JSON that do not decode.
    pub fn check_restrictions(&mut self, resource: Resource<'_>, list: &[u8]) {
        #[derive(Deserialize)]
        struct List {
            items: Option<Vec<Value>>,
        }
        // The server sends stored values as they are, so a damaged one breaks the list.
        let items = match serde_json::from_slice::<List>(list) {
            Ok(list) => list.items.unwrap_or_default(),
            Err(error) => return self.fail_restrictions(resource, format!("The list is not valid JSON: {error}")),
        };
        for item in items {
            let namespace = Some(api::meta::namespace(&item).to_owned()).filter(|namespace| !namespace.is_empty());
            let name = api::meta::name(&item).to_owned();
            if let Some(error) = decode_error(resource, item) {
                let kind = resource.kind.to_owned();
                let object = Ref { api_version: resource.api_version.to_owned(), kind: kind.clone(), namespace, name };
                self.unreadable.push(Unreadable { kind, object: Some(object), error });
            }
        }
    }

    /// Records that the server cannot list a resource, as when it cannot decrypt one of the objects.
    pub fn fail_restrictions(&mut self, resource: Resource<'_>, error: String) {
        self.unreadable.push(Unreadable { kind: resource.kind.to_owned(), object: None, error });
    }
}

/// Decodes an object as the component that enforces it does.
fn decode_error(resource: Resource<'_>, mut object: Value) -> Option<String> {
    if resource.kind == "NetworkPolicy" {
        let policy = k8s_openapi::api::networking::v1::NetworkPolicy::deserialize(&object);
        return policy.err().map(|error| error.to_string());
    }
    let kind = kinds::catalog::built_in().by_kind(resource.api_version, resource.kind)?;
    kind.decode(&mut object).err().map(|error| error.to_string())
}
