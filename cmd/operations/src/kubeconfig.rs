//! Issues kubeconfigs for people and CI jobs, lists them, and revokes them.
//!
//! - `grant`: what a file may be asked for; `issue`: the steps; `file`: its content
//! - `record`: what the cluster keeps about a file, and its bindings
//!
//! Invariant: whether a file works is read from the servers' certificates, and never from a binding, which a tenant may
//! have written.

mod file;
mod grant;
mod issue;
mod record;

use std::time::Duration;

use admin_client::AdminClient;
use api::cluster_api::{Certificate, RevokeRequest, RevokeResponse, paths};
use jiff::Timestamp;
use machine::paths::shell_word;
use reporting::{Cause, Reporter, Result, bail, ensure};
use reqwest::{Method, StatusCode};
use serde::Serialize;

use self::record::Record;
pub use self::{
    grant::Grant,
    issue::{File, issue},
};
use crate::certificate;

/// A kubeconfig that was issued.
#[derive(Clone, Debug, Serialize)]
pub struct Issued {
    pub id: String,
    pub user: String,
    pub role: String,
    /// Empty if the role is bound in the whole cluster.
    pub namespaces: Vec<String>,
    /// In RFC 3339 format.
    pub expires: String,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum State {
    Valid,
    Revoked,
    Expired,
    /// Its CA has been replaced.
    Ended,
}

impl Issued {
    /// The command that issues such a file again.
    pub fn command(&self) -> String {
        let scope = match self.namespaces.join(",") {
            list if list.is_empty() => "--all-namespaces".to_owned(),
            list => format!("-n {list}"),
        };
        let [user, role] = [&self.user, &self.role].map(|text| shell_word(text.as_ref()));
        format!("minik8s kubeconfig --user {user} {scope} --role {role}")
    }
}

/// Lists the files by user and expiry.
pub async fn list(admin: &AdminClient) -> Result<Vec<Issued>> {
    let (records, certificates) = observe(admin).await?;
    let now = Timestamp::now().as_second();
    let mut files = Vec::from_iter(records.iter().filter_map(|record| record.describe(&certificates, now)));
    files.sort_by(|a, b| (&a.user, &a.expires).cmp(&(&b.user, &b.expires)));
    Ok(files)
}

/// Deletes the bindings of a user's files, and revokes all of the user's certificates, however they were issued. Fails
/// with a 404 if there are neither.
pub async fn revoke(admin: &AdminClient, user: &str, timeout: Duration, reporter: &Reporter) -> Result<()> {
    grant::check_user(user)?;
    let mut records = record::list(admin).await?;
    records.retain(|record| record.user == user);
    let request = RevokeRequest { user: Some(user.to_owned()), ..RevokeRequest::default() };
    let dry_run = serde_json::to_value(RevokeRequest { dry_run: true, ..request.clone() })?;
    let has_certificates = match admin.post::<RevokeResponse>(paths::CERTIFICATES, dry_run, "find the user").await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) && !records.is_empty() => false,
        // The server's advice is for `certificate revoke`.
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
            let message = format!("the user {user:?} has no kubeconfig or certificate: see `minik8s kubeconfig ls`");
            bail!(Cause::Status { server: admin.server().to_owned(), code: StatusCode::NOT_FOUND, message })
        }
        selected => {
            ensure!(
                !selected?.includes_caller,
                "this would revoke the kubeconfig in use: run the command with another"
            );
            true
        }
    };
    // Each of the two takes the user's rights away, so neither waits for the other to succeed.
    let revoked = match has_certificates {
        true => certificate::revoke::revoke(admin, request, timeout, reporter).await.map(drop),
        false => Ok(()),
    };
    for mut record in records {
        if !record.revoked {
            record.revoked = true;
            record.unbind(admin).await?;
            reporter.record_change();
            reporter.info(format!("deleted the bindings of kubeconfig {}", record.id));
        }
    }
    clean_up(admin, reporter).await;
    revoked
}

/// The records come first. A complete one then has its certificate in the list, unless that has ended.
async fn observe(admin: &AdminClient) -> Result<(Vec<Record>, Vec<Certificate>)> {
    let records = record::list(admin).await?;
    Ok((records, admin.request_json(Method::GET, paths::CERTIFICATES, "list the certificates").await?))
}

/// Deletes the bindings of the files that no longer work, and later their records. They grant nothing meanwhile.
async fn clean_up(admin: &AdminClient, reporter: &Reporter) {
    let steps = async {
        let (records, certificates) = observe(admin).await?;
        let now = Timestamp::now().as_second();
        for mut record in records {
            match record.cleanup(&certificates, now) {
                Some(record::Cleanup::Unbind) => record.unbind(admin).await?,
                Some(record::Cleanup::Delete) => record.delete(admin).await?,
                None => {}
            }
        }
        Ok::<(), reporting::Error>(())
    };
    if let Err(error) = steps.await {
        reporter.warning(format!("failed to delete the bindings of ended kubeconfigs: {error:#}"));
    }
}

/// Turns a 404 into `None`.
fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        result => result.map(Some),
    }
}
