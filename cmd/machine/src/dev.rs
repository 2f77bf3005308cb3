//! The files and processes of the development clusters on this machine.

mod cache;
pub mod dirs;
pub mod isolated;
pub mod process;
pub mod state;
pub mod workers;
