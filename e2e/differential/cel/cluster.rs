//! A client for a cluster behind `kubectl proxy`.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use reqwest::Client;
use serde::Deserialize;
use serde_json::Value;

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Cluster(Client);

pub struct Response {
    pub code: u16,
    pub causes: Vec<Cause>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub struct Cause {
    #[serde(default)]
    pub field: String,
    pub message: String,
}

impl Cluster {
    pub fn connect(socket: &Path) -> Result<Cluster> {
        Ok(Cluster(Client::builder().unix_socket(socket).timeout(TIMEOUT).build()?))
    }

    pub async fn create(&self, path: &str, object: &Value) -> Result<()> {
        let response = self.post(path, object).await?;
        ensure!(response.code == 201, "cannot create an object at {path}: {:?}", response.causes);
        Ok(())
    }

    pub async fn dry_run(&self, path: &str, object: &Value) -> Result<Response> {
        self.post(&format!("{path}?dryRun=All"), object).await
    }

    pub async fn delete(&self, path: &str) -> Result<()> {
        self.0.delete(format!("http://localhost{path}")).send().await?.error_for_status()?;
        Ok(())
    }

    async fn post(&self, path: &str, object: &Value) -> Result<Response> {
        let request = self.0.post(format!("http://localhost{path}")).header("content-type", "application/json");
        let response = request.body(object.to_string()).send().await?;
        let warnings = response.headers().get_all("warning").iter();
        let warnings = warnings.map(|warning| String::from_utf8_lossy(warning.as_bytes()).into_owned()).collect();
        let (code, body) = (response.status().as_u16(), response.text().await?);
        ensure!(matches!(code, 201 | 404 | 422), "POST {path} returned {code}: {body}");
        let status: Value = serde_json::from_str(&body).unwrap_or_default();
        Ok(Response { code, warnings, causes: Vec::deserialize(&status["details"]["causes"]).unwrap_or_default() })
    }
}
