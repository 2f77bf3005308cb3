//! Set-ups at home and at the edge.

mod addresses;
mod gateways;
mod images;
mod reboot;
mod restarts;
mod settings;
mod volumes;
