//! Image names, and the pull credentials that apply to them.

pub mod pattern;
pub mod reference;
