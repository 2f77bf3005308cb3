//! What exists only for the upgrade from minik8s 0.3.0 and the rollback to it. Delete this module, and the code that
//! refers to it, once a release no longer upgrades from 0.3.0. Readers of stored data do not belong here: they stay.
//!
//! The code elsewhere, which `git grep release_0_3_0` finds:
//!
//! | where | because 0.3.0 |
//! |---|---|
//! | `api`: `ClusterStatus::quota`; `store`, `apiserver`: a member's `memory_bytes` | omits them |
//! | `api`: `JoinSettings::Own`; `apiserver`: `beyond_old_servers` | keeps no settings in the cluster |
//! | `machine`: `config_check::check_rollback`; `minik8s`: `upgrade_check::rollback` | reads only its config files |
//! | `apiserver`: `storage::quota::baseline` | grows the store without updating the baselines |
//! | `apiserver`: `cluster::snapshot::archive` | rejects an archive with an entry for its format |
//! | `apiserver`: `cluster::status::backups` | records only the schedule of its backups |
//! | `apiserver`: `cluster::encryption_key`, `members::join` | has only one key encryption key |
//! | `apiserver`: `trust::machines::select` | records no holder of a server's certificates |
//! | `operations`: `removal`, `uninstall::leave` | has no routes that end a machine's credentials |
//! | `apiserver`: `join_tokens::secrets`, `pki::token_files`, `members::join` | knows only permanent token files |
//! | `operations`: `token::create` | ignores the role of a token |
//! | `apiserver`: `history::record` | accepts pages of at most 1 MiB |
//! | `apiserver`: `trash`, `replicated_log`; `operations`: `drain`, `undelete` | has no trash |
//! | `controllers`, `shared`, `netdata`: each NetworkPolicy's copies of its peer sets | reads no shared peer sets |
//! | `controllers`: `ingress::host_owners` | reads only the record of hosts, and not the journal |
//! | `controllers`: `loadbalancer::reservations` | admits some pods' ports unchecked |
//! | `shared`, `netdata`: the WireGuard key and challenge of a node | maintains no key, and answers no challenge |
//! | `netdata`: `dns::standby` watches the agent's lock | binds the DNS address, and asks for no sockets |
//! | `shared`: `node_addresses`; `doctor`: `views::node` | sets no `minik8s.io/addresses` |
//! | `image`: `registry_config::cluster` | has no route for the cluster's registries |
//! | the shim: both marker files below | confines a pod fully only if it finds them |
//! | the shim's protocol: `Create::for_external_runtime` | refuses a container of an external runtime without it |
//! | the node: `preflight::old_pods` | still serves shims that predate it |
//! | the node: `volumes::pending_restore` | refuses the node's patch of a volume |
//! | the volume protocol's `MIN_VERSION` and `version`; `operations`: `node_client` | speaks and checks version 5 |
//! | `operations`: `settings::settle` | keeps no settings for its cluster |
//! | `apiserver`: `SealFormat`; `operations`: `snapshot::secret` | reads no key slots, and tries no token |
//! | `operations`: `snapshot::download`; `minik8s`: `snapshot_secrets` | sends no key with a snapshot |
//! | `operations`: `backup::server_dirs` | does not send a server's manifests |
//! | `backup`: `placeholderCtime`, the pack size, the salt of nodes | writes to and prunes the same repository |
//! | `doctor`: `restriction_applies`, `host_port_refused` | enforces less, and reports no ports of programs |
//! | `e2e`: `leaks::release_0_3_0` | leaks secrets, which shows that the search finds them |

/// For messages.
pub const VERSION: &str = "0.3.0";

/// An empty file that a shim writes into its pod's directory. Without it, an agent of 0.3.0 starts the pod's containers
/// without their AppArmor profile, and adds `CAP_SYS_ADMIN` and `CAP_SETPCAP` to exec'd processes under seccomp.
pub const APPARMOR_MARKER_FILE: &str = "shim.apparmor";

/// An empty file that a shim writes into its pod's directory. Without it, an agent of 0.3.0 applies the default
/// seccomp profile even where that is disabled, and the upgrade check takes the pod for one that predates 0.3.0.
pub const KEYRING_MARKER_FILE: &str = "shim.keyring";

/// The keys of [`crate::cluster_api`] that 0.3.0 sends under two names, but reads only by the deprecated one. Each is a
/// module for `#[serde(flatten, with = "renamed::NAME")]`, which writes both names and reads the current one.
pub(crate) mod renamed {
    macro_rules! renamed_key {
        ($module:ident, current = $current:literal, deprecated = $deprecated:literal) => {
            pub mod $module {
                use serde::{Deserialize, Deserializer, Serialize, Serializer};

                pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
                    serializer.collect_map([($current, value), ($deprecated, value)])
                }

                pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
                where
                    T: Deserialize<'de> + Default,
                    D: Deserializer<'de>,
                {
                    #[derive(Deserialize)]
                    struct Field<T> {
                        #[serde(rename = $current, default)]
                        value: T,
                    }
                    Ok(Field::<T>::deserialize(deserializer)?.value)
                }
            }
        };
    }

    // Read by followers, and by `upgrade`, which waits until every server is reachable.
    renamed_key!(reachable, current = "reachable", deprecated = "heard");
    // Read by `status` and `doctor`.
    renamed_key!(stalled, current = "stalled", deprecated = "standingStill");
    renamed_key!(component, current = "component", deprecated = "part");
    // Read by `encryption`.
    renamed_key!(remaining, current = "remaining", deprecated = "left");
    renamed_key!(last_error, current = "lastError", deprecated = "trouble");
    // Read by `check`.
    renamed_key!(event_rate_limit, current = "eventRateLimit", deprecated = "limitsEvents");
    renamed_key!(user_authentication, current = "userAuthentication", deprecated = "knowsPeople");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::cluster_api::StalledComponent;

    #[test]
    fn renamed_key_is_read_by_its_current_name_and_written_under_both() {
        let stalled: StalledComponent = serde_json::from_value(json!({"component": "gc"})).expect("a component");
        let encoded = serde_json::to_value(stalled).expect("JSON");
        assert_eq!(encoded, json!({"component": "gc", "part": "gc", "seconds": 0, "restarts": 0}));
    }
}
