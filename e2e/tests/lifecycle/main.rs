//! Long tests of backups, certificates, datastores, upgrades and migration. `make lifecycle` runs them.
mod api_vip;
mod backup;
mod upgrade;
