//! An external etcd as the datastore.

mod contract;
mod etcd;
mod failures;
mod fixture;
mod limits;
mod mirror;
mod servers;
