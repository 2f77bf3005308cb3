//! Routes gRPC method paths to handlers.

use super::{
    api::Api,
    cluster,
    grpc::{Call, Reply, reject, server_streaming, streaming, unary},
    kv, lease, maintenance,
    messages::{
        AuthDisableRequest, AuthStatusRequest, DefragmentRequest, HashRequest, LeaseLeasesRequest, SnapshotRequest,
        StatusRequest,
    },
    status::Status,
    txn, watch,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MoveLeader,
    Snapshot,
    Alarm,
    Status,
    Defragment,
    Hash,
    HashKv,
    AuthStatus,
    /// An `Auth` call that succeeds trivially without users or roles.
    AuthNoop,
    /// Always fails with `FailedPrecondition` and this etcd message.
    Precondition(&'static str),
    Health,
    /// An etcd call that is not implemented.
    Unimplemented(&'static str),
}

// Users and roles are not supported: access is controlled by client certificates.
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const ROOT_USER_NOT_FOUND: &str = "etcdserver: root user does not exist";
const USER_NOT_FOUND: &str = "etcdserver: user name not found";
const ROLE_NOT_FOUND: &str = "etcdserver: role name not found";

const METHODS: &[(&str, Method)] = &[
    ("/etcdserverpb.KV/Put", Method::Put),
    ("/etcdserverpb.KV/Range", Method::Range),
    ("/etcdserverpb.KV/Txn", Method::Txn),
    ("/etcdserverpb.KV/DeleteRange", Method::DeleteRange),
    ("/etcdserverpb.KV/Compact", Method::Compact),
    ("/etcdserverpb.Watch/Watch", Method::Watch),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Method::LeaseKeepAlive),
    ("/etcdserverpb.Lease/LeaseGrant", Method::LeaseGrant),
    ("/etcdserverpb.Lease/LeaseRevoke", Method::LeaseRevoke),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Method::LeaseTimeToLive),
    ("/etcdserverpb.Lease/LeaseLeases", Method::LeaseLeases),
    ("/etcdserverpb.Cluster/MemberList", Method::MemberList),
    ("/etcdserverpb.Cluster/MemberAdd", Method::MemberAdd),
    ("/etcdserverpb.Cluster/MemberRemove", Method::MemberRemove),
    ("/etcdserverpb.Cluster/MemberUpdate", Method::MemberUpdate),
    ("/etcdserverpb.Cluster/MemberPromote", Method::MemberPromote),
    ("/etcdserverpb.Maintenance/Alarm", Method::Alarm),
    ("/etcdserverpb.Maintenance/Status", Method::Status),
    ("/etcdserverpb.Maintenance/Defragment", Method::Defragment),
    ("/etcdserverpb.Maintenance/Hash", Method::Hash),
    ("/etcdserverpb.Maintenance/HashKV", Method::HashKv),
    ("/etcdserverpb.Maintenance/Snapshot", Method::Snapshot),
    ("/etcdserverpb.Maintenance/MoveLeader", Method::MoveLeader),
    ("/etcdserverpb.Maintenance/Downgrade", Method::Unimplemented("downgrade is not supported")),
    ("/etcdserverpb.Auth/AuthStatus", Method::AuthStatus),
    ("/etcdserverpb.Auth/AuthDisable", Method::AuthNoop),
    ("/etcdserverpb.Auth/UserList", Method::AuthNoop),
    ("/etcdserverpb.Auth/RoleList", Method::AuthNoop),
    ("/etcdserverpb.Auth/AuthEnable", Method::Precondition(ROOT_USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/Authenticate", Method::Precondition(AUTH_NOT_ENABLED)),
    ("/etcdserverpb.Auth/UserAdd", Method::Precondition(AUTH_NOT_ENABLED)),
    ("/etcdserverpb.Auth/UserGet", Method::Precondition(USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/UserDelete", Method::Precondition(USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/UserChangePassword", Method::Precondition(USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/UserGrantRole", Method::Precondition(USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/UserRevokeRole", Method::Precondition(USER_NOT_FOUND)),
    ("/etcdserverpb.Auth/RoleAdd", Method::Precondition(AUTH_NOT_ENABLED)),
    ("/etcdserverpb.Auth/RoleGet", Method::Precondition(ROLE_NOT_FOUND)),
    ("/etcdserverpb.Auth/RoleDelete", Method::Precondition(ROLE_NOT_FOUND)),
    ("/etcdserverpb.Auth/RoleGrantPermission", Method::Precondition(ROLE_NOT_FOUND)),
    ("/etcdserverpb.Auth/RoleRevokePermission", Method::Precondition(ROLE_NOT_FOUND)),
    ("/grpc.health.v1.Health/Check", Method::Health),
];

impl Method {
    pub fn from_path(path: &str) -> Result<Method, Status> {
        if let Some((_, method)) = METHODS.iter().find(|(method_path, _)| *method_path == path) {
            return Ok(*method);
        }
        let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or_default();
        let is_same_service = |(method_path, _): &(&str, Method)| {
            method_path[1..].rsplit_once('/').is_some_and(|(method_service, _)| method_service == service)
        };
        if METHODS.iter().any(is_same_service) {
            return Err(Status::unimplemented(format!("unknown method {method} for service {service}")));
        }
        Err(Status::unimplemented(format!("unknown service {service}")))
    }
}

/// Handles a call.
pub async fn dispatch(api: &Api, call: Call) -> Reply {
    if *api.stopping.borrow() {
        return reject(Status::STOPPED);
    }
    // With `hasleader`, a client prefers failing over to waiting for a leader.
    if api.store.leader() == 0 && call.headers().get("hasleader").is_some_and(|value| value == "true") {
        return reject(Status::NO_LEADER);
    }
    let method = match Method::from_path(call.uri().path()) {
        Ok(method) => method,
        Err(status) => return reject(status),
    };
    match method {
        Method::Put => unary(call, |request| kv::put(api, request)).await,
        Method::Range => kv::serve_range(api, call).await,
        Method::Txn => unary(call, |request| txn::txn(api, request)).await,
        Method::DeleteRange => unary(call, |request| kv::delete_range(api, request)).await,
        Method::Compact => unary(call, |request| kv::compact(api, request)).await,
        Method::Watch => streaming(call, |requests| watch::watch(api.clone(), requests)).await,
        Method::LeaseGrant => unary(call, |request| lease::grant(api, request)).await,
        Method::LeaseRevoke => unary(call, |request| lease::revoke(api, request)).await,
        Method::LeaseKeepAlive => streaming(call, |requests| lease::keep_alive(api.clone(), requests)).await,
        Method::LeaseTimeToLive => unary(call, |request| lease::time_to_live(api, request)).await,
        Method::LeaseLeases => unary(call, |_: LeaseLeasesRequest| lease::leases(api)).await,
        Method::MemberList => unary(call, |request| cluster::list(api, request)).await,
        Method::MemberAdd => unary(call, |request| cluster::add(api, request)).await,
        Method::MemberRemove => unary(call, |request| cluster::remove(api, request)).await,
        Method::MemberUpdate => unary(call, |request| cluster::update(api, request)).await,
        Method::MemberPromote => unary(call, |request| cluster::promote(api, request)).await,
        Method::MoveLeader => unary(call, |request| cluster::move_leader(api, request)).await,
        Method::Snapshot => server_streaming(call, |_: SnapshotRequest| cluster::snapshot(api.clone())).await,
        Method::Alarm => unary(call, |request| maintenance::alarm(api, request)).await,
        Method::Status => unary(call, |_: StatusRequest| maintenance::status(api)).await,
        Method::Defragment => unary(call, |_: DefragmentRequest| maintenance::defragment(api)).await,
        Method::Hash => unary(call, |_: HashRequest| maintenance::hash(api)).await,
        Method::HashKv => unary(call, |request| maintenance::hash_kv(api, request)).await,
        Method::AuthStatus => unary(call, |_: AuthStatusRequest| maintenance::auth_status(api)).await,
        Method::AuthNoop => unary(call, |_: AuthDisableRequest| maintenance::auth_noop(api)).await,
        Method::Precondition(reason) => reject(Status::precondition(reason)),
        Method::Health => unary(call, maintenance::health).await,
        Method::Unimplemented(reason) => reject(Status::unimplemented(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_method_paths() {
        assert_eq!(Method::from_path("/etcdserverpb.KV/Put"), Ok(Method::Put));
        assert_eq!(Method::from_path("/etcdserverpb.Auth/UserAdd"), Ok(Method::Precondition(AUTH_NOT_ENABLED)));
        for (path, reason) in [
            ("/etcdserverpb.KV/Get", "unknown method Get for service etcdserverpb.KV"),
            ("/a.B/C", "unknown service a.B"),
            ("/", "unknown service "),
        ] {
            assert_eq!(Method::from_path(path), Err(Status::unimplemented(reason)), "{path}");
        }
    }
}
