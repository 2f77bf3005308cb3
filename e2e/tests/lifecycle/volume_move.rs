//! `minik8s volume move` loses no acknowledged write.

mod database;
pub mod fixture;
mod full_disk;
mod kills;
mod slow_link;
pub mod stepper;
