//! Long tests of backups, certificates, datastores, upgrades and migration. `make lifecycle` runs them.
mod accidents;
mod acme;
mod api_vip;
mod backup;
mod certificates;
mod datastore;
mod edge;
mod operator;
mod repository;
mod s3;
mod upgrade;
