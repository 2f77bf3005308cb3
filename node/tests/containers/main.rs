//! Tests with real containers and registries. They need root.

mod common;
mod confined;
mod image_volumes;
mod images;
mod runtime;
mod runtimes;
