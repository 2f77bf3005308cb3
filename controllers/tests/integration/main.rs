//! The controllers against the real API server.

mod fuzz;
mod real;
