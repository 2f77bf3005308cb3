//! Long-lived ServiceAccount token Secrets: populated once their account exists, and deleted with it. Pure.

use api::well_known::{SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION};
use client::{DeleteOptions, object};
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Plan, Step, Subresource, Write};

/// Returns the name of the ServiceAccount whose token the Secret holds.
pub fn account_name(secret: &Secret) -> &str {
    object::annotation(secret, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default()
}

/// Reconciles the Secrets of each account, which may not exist. It is a single step, so that a Secret that cannot be
/// written holds up no other.
pub fn plan(accounts: &[(Option<ServiceAccount>, Vec<Secret>)]) -> Plan {
    let writes = accounts.iter().flat_map(|(account, secrets)| account_writes(account.as_ref(), secrets));
    Plan::nothing().then(Step::parallel(writes.collect()))
}

fn account_writes(account: Option<&ServiceAccount>, secrets: &[Secret]) -> Vec<Write> {
    let writes = secrets.iter().filter_map(|secret| {
        match (object::annotation(secret, SERVICE_ACCOUNT_UID_ANNOTATION), account.map(object::uid)) {
            // The token's account was deleted. A new account with the same name does not inherit it.
            (Some(annotated_uid), uid) if uid != Some(annotated_uid) => {
                Some(Write::delete(ObjectRef::of(secret), DeleteOptions::uid(object::uid(secret))))
            }
            // A new Secret: annotate it with the account's UID. The API server adds the token when it handles this
            // write.
            (None, Some(uid)) => {
                let version = &secret.metadata.resource_version;
                let patch = json!({"metadata": {"resourceVersion": version, "annotations": {SERVICE_ACCOUNT_UID_ANNOTATION: uid}}});
                Some(Write::merge(ObjectRef::of(secret), Subresource::Main, patch))
            }
            _ => None,
        }
    });
    writes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{framework::plan::Action, testing};

    #[test]
    fn secrets_with_tokens_follow_their_account() {
        let account = |uid: &str| {
            let mut metadata = testing::meta("a");
            metadata.uid = Some(uid.to_owned());
            ServiceAccount { metadata, ..ServiceAccount::default() }
        };
        for (annotated_uid, uid, expected) in [
            (Some("1"), Some("1"), ""),
            (Some("1"), Some("2"), "delete"),
            (Some("1"), None, "delete"),
            (None, None, ""),
            (None, Some("1"), "write"),
        ] {
            let mut metadata = testing::meta("s");
            let uids = annotated_uid.map(|uid: &str| (SERVICE_ACCOUNT_UID_ANNOTATION.to_owned(), uid.to_owned()));
            metadata.annotations = Some(uids.into_iter().collect());
            let secret = Secret { metadata, ..Secret::default() };
            let plan = plan(&[(uid.map(account), vec![secret])]);
            let actions = plan.writes().map(|write| match write.action {
                Action::Delete { .. } => "delete",
                Action::Merge { .. } => "write",
                _ => "else",
            });
            assert_eq!(actions.collect::<String>(), expected, "{annotated_uid:?} {uid:?}");
        }
    }

    #[test]
    fn accounts_do_not_wait_for_each_other() {
        let secret = Secret { metadata: testing::meta("s"), ..Secret::default() };
        let account = (Some(ServiceAccount::default()), vec![secret]);
        let plan = plan(&[account.clone(), account]);
        assert_eq!((plan.steps.len(), plan.writes().count()), (1, 2));
    }
}
