//! etcd's errors: gRPC codes, and the exact messages that clients compare.

use std::borrow::Cow;

use tonic::Code;

use crate::Error;

/// Unlike [`tonic::Status`], this can be a constant, and can be compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

const fn static_status(code: Code, message: &'static str) -> Status {
    Status { code, message: Cow::Borrowed(message) }
}

impl Status {
    pub const EMPTY_KEY: Status = static_status(Code::InvalidArgument, "etcdserver: key is not provided");
    pub const KEY_NOT_FOUND: Status = static_status(Code::InvalidArgument, "etcdserver: key not found");
    pub const VALUE_PROVIDED: Status = static_status(Code::InvalidArgument, "etcdserver: value is provided");
    pub const LEASE_PROVIDED: Status = static_status(Code::InvalidArgument, "etcdserver: lease is provided");
    pub const TOO_MANY_OPS: Status =
        static_status(Code::InvalidArgument, "etcdserver: too many operations in txn request");
    pub const DUPLICATE_KEY: Status =
        static_status(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
    pub const INVALID_SORT: Status = static_status(Code::InvalidArgument, "etcdserver: invalid sort option");
    pub const TOO_LARGE: Status = static_status(Code::InvalidArgument, "etcdserver: request is too large");
    pub const NO_SPACE: Status = static_status(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    pub const INTERNAL_KEYS: Status =
        static_status(Code::PermissionDenied, "etcdserver: permission denied: keys under /minik8s/ are reserved");
    pub const COMPACTED: Status =
        static_status(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    pub const FUTURE: Status =
        static_status(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    pub const LEASE_NOT_FOUND: Status = static_status(Code::NotFound, "etcdserver: requested lease not found");
    pub const LEASE_EXISTS: Status = static_status(Code::FailedPrecondition, "etcdserver: lease already exists");
    pub const LEASE_TTL_TOO_LARGE: Status = static_status(Code::OutOfRange, "etcdserver: too large lease TTL");
    pub const NO_LEADER: Status = static_status(Code::Unavailable, "etcdserver: no leader");
    pub const LEADER_CHANGED: Status = static_status(Code::Unavailable, "etcdserver: leader changed");
    pub const STOPPED: Status = static_status(Code::Unavailable, "etcdserver: server stopped");
    pub const TIMEOUT: Status = static_status(Code::Unavailable, "etcdserver: request timed out");
    pub const COMPRESSED: Status =
        static_status(Code::Unimplemented, "grpc: Decompressor is not installed for the request's encoding");

    pub fn precondition(reason: &'static str) -> Status {
        static_status(Code::FailedPrecondition, reason)
    }

    pub fn unimplemented(reason: impl Into<Cow<'static, str>>) -> Status {
        Status { code: Code::Unimplemented, message: reason.into() }
    }
}

impl From<Status> for tonic::Status {
    fn from(status: Status) -> tonic::Status {
        tonic::Status::new(status.code, status.message)
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        match error {
            Error::Compacted { .. } => Status::COMPACTED,
            Error::Future { .. } => Status::FUTURE,
            Error::LeaseNotFound { .. } => Status::LEASE_NOT_FOUND,
            Error::LeaseExists { .. } => Status::LEASE_EXISTS,
            Error::KeyNotFound => Status::KEY_NOT_FOUND,
            // After the request's own checks, a duplicate key is the only way for a transaction to be invalid.
            Error::InvalidTxn { .. } => Status::DUPLICATE_KEY,
            Error::TooLarge { .. } | Error::TooLargeForEtcd { .. } => Status::TOO_LARGE,
            Error::NoSpace { .. } | Error::DiskFull => Status::NO_SPACE,
            // There is no leader, or it is overloaded. Clients retry both the same way.
            Error::Unavailable => Status::NO_LEADER,
            Error::Timeout { .. } => Status::TIMEOUT,
            Error::LeaderChanged { .. } => Status::LEADER_CHANGED,
            Error::Closed | Error::Fatal { .. } => Status::STOPPED,
            Error::InvalidChange { .. }
            | Error::Disk { .. }
            | Error::Corrupt { .. }
            | Error::Exists { .. }
            | Error::External { .. }
            | Error::WritesRefused { .. }
            | Error::InUse { .. } => Status { code: Code::Unknown, message: error.to_string().into() },
        }
    }
}
