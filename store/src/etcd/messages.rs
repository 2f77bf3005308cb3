//! The etcd API's messages, which `build.rs` generates from `proto/`.

// The generated code has unused helpers, and takes its variant names from etcd.
#![allow(dead_code, clippy::enum_variant_names)]

pub use self::{etcdserverpb::*, health::*, mvccpb::*};

mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}
