//! Runs commands and raw HTTP requests on the first server's host, in the cluster's directory.

use anyhow::{Context, Result};

use crate::{Cluster, host::stdout_of};

#[derive(Debug)]
pub struct Response {
    pub code: u16,
    pub body: String,
}

/// Runs a script in which `$MINIK8S` is the cluster's binary, and `m` is the server's data directory.
pub fn run(cluster: &Cluster, script: &str) -> Result<String> {
    let mut command = cluster.server_host.command("sh");
    command.args(["-ec", script]).current_dir(cluster.dir.path());
    command.env("MINIK8S", &cluster.binary).env("MINIK8S_DATA_DIR", cluster.path("m"));
    stdout_of(command.output().context("run nsenter")?, script)
}

/// Requests a path from the server with these flags of curl. The server's current CA is trusted, unless the flags have
/// a `--cacert`. An HTTP error is a response, and a failed TLS handshake is an error.
pub fn request(cluster: &Cluster, flags: &str, path: &str) -> Result<Response> {
    let url = format!("https://{}:6443{path}", cluster.server_host.address);
    // Over HTTP/2, curl 7.88 fails if the server responds before it has read the request's body.
    let curl = "curl -sS --http1.1 -m 60 -w '\\n%{http_code}' --cacert m/tls/ca.crt";
    let output = run(cluster, &format!("{curl} {flags} {url}"))?;
    let (body, code) = output.rsplit_once('\n').context("curl printed no status code")?;
    Ok(Response { code: code.parse()?, body: body.to_owned() })
}
