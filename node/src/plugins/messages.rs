//! The gRPC messages of plugins and probes, which `build.rs` generates from `proto/`.

// The generated code has unused helpers.
#![allow(dead_code)]

pub mod csi {
    include!(concat!(env!("OUT_DIR"), "/csi.v1.rs"));
}

pub mod device_plugin {
    include!(concat!(env!("OUT_DIR"), "/v1beta1.rs"));
}

pub mod dra {
    include!(concat!(env!("OUT_DIR"), "/k8s.io.kubelet.pkg.apis.dra.v1.rs"));
}

pub mod dra_health {
    include!(concat!(env!("OUT_DIR"), "/dra_health.rs"));
}

pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

pub mod plugin_registration {
    include!(concat!(env!("OUT_DIR"), "/pluginregistration.rs"));
}

pub mod pod_resources {
    include!(concat!(env!("OUT_DIR"), "/v1.rs"));
}
