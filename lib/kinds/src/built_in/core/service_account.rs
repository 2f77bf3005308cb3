//! ServiceAccount: an identity for pods.

use api::json::{items_mut, non_empty_str};
use serde_json::Value;

use crate::kind::{Body, Context, Kind, Strategy, Subresource, SubresourceAction, UpdateScope, cow_strs};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["sa"]),
        subresources: vec![Subresource::new("token", TOKEN_REQUEST, &["create"], SubresourceAction::Token)],
        strategy: &ServiceAccounts,
        returns_deleted_object: true,
        ..Kind::built_in("", "ServiceAccount", "serviceaccounts")
    }
}

struct ServiceAccounts;

impl Strategy for ServiceAccounts {
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        clean_secret_refs(object);
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value, _scope: UpdateScope, _context: &Context<'_>) {
        clean_secret_refs(new);
    }
}

/// Reduces each secret reference to its name.
fn clean_secret_refs(account: &mut Value) {
    for secret in items_mut(account, "secrets") {
        let name = non_empty_str(secret, "name").map(|name| ("name".to_owned(), name.into()));
        *secret = Value::Object(name.into_iter().collect());
    }
}

const TOKEN_REQUEST: Body = Body::Type { group: "authentication.k8s.io", version: "v1", kind: "TokenRequest" };
