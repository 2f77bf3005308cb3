//! Programs written with the Go and Rust client libraries. Compiling them takes minutes, so `make clients` runs these
//! tests, and `make test` does not.

mod client_go;
mod kube_rs;
