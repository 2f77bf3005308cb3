//! A server and two workers on three hosts, driven by stock kubectl.

mod answers;
mod bad_input;
mod client_go;
mod clusters;
mod cni;
mod encryption;
mod families;
mod faults;
mod golden;
mod group;
mod helm;
mod hollow;
mod ingress;
mod kube_rs;
mod kubectl;
mod machines;
mod network;
mod pool;
mod python;
mod resize;
mod snapshot;
mod static_pods;
mod trust;
mod web_app;
mod wireguard;
mod workloads;
