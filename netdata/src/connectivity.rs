//! The self-test of pod connectivity: to other nodes (`plan`, `prober`), and to the API servers (`api_server`).

pub(crate) mod api_server;
pub mod plan;
pub mod prober;
