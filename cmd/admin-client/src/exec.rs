//! Runs the credential plugin of a kubeconfig's `exec` entry, as client-go does.
//! <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins>

mod kuberc;
mod owner;

use std::{
    io::{ErrorKind, IsTerminal},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{SignedDuration, Timestamp};
use reporting::{Cause, Context, Error, Result, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
    time::timeout,
};
use utils::text::printable;

use crate::{
    KubeContext,
    credentials::{Credentials, TlsCredentials},
};

const API_VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
/// The extension of a cluster entry that is passed to the plugin.
pub const CLUSTER_EXTENSION: &str = "client.authentication.k8s.io/exec";
/// Enough for a login in a browser.
const TIMEOUT: Duration = Duration::from_secs(600);
/// A credential has a few kilobytes.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
const MAX_MESSAGE_CHARS: usize = 1000;
/// An upload cannot be repeated, so it must not start with a token that is about to expire.
const RENEWAL_MARGIN: SignedDuration = SignedDuration::from_secs(10);

#[derive(Clone)]
pub struct Plugin {
    config: ExecConfig,
    cluster_extension: Option<Value>,
    /// The file that names the plugin.
    kubeconfig: PathBuf,
    /// Set if root has read the file of another user.
    owner: Option<u32>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExecConfig {
    api_version: String,
    command: String,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    install_hint: Option<String>,
    provide_cluster_info: Option<bool>,
    interactive_mode: Option<InteractiveMode>,
}

#[derive(Clone, Deserialize)]
struct Variable {
    name: String,
    value: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
enum InteractiveMode {
    Never,
    #[serde(alias = "")]
    IfAvailable,
    Always,
}

impl Plugin {
    pub fn parse(exec: &Value, cluster_extension: Option<Value>, kubeconfig: &Path) -> Result<Plugin> {
        for list in ["args", "env"] {
            // serde would quote the value, which may hold a secret.
            ensure!(!exec[list].is_string(), "{list}: expected a list");
        }
        let variables = api::json::items(exec, "env");
        ensure!(variables.iter().all(Value::is_object), "env: expected entries with a name and a value");
        let config = ExecConfig::deserialize(exec)?;
        ensure!(API_VERSIONS.contains(&&*config.api_version), "apiVersion: expected {}", API_VERSIONS.join(" or "));
        let kubeconfig = std::path::absolute(kubeconfig)?;
        Ok(Plugin { config, cluster_extension, owner: owner::find(&kubeconfig)?, kubeconfig })
    }

    pub async fn run(&self, context: &KubeContext) -> Result<Credentials> {
        let login = async {
            let output = timeout(TIMEOUT, self.output(context)).await.ok().context("it has not finished in time")??;
            self.decode(&output, context, Timestamp::now())
        };
        login.await.map_err(|error| {
            let command = &self.config.command;
            let file = self.kubeconfig.display();
            Cause::Credentials(format!("the exec plugin {command} of {file} has failed: {error:#}")).into()
        })
    }

    async fn output(&self, context: &KubeContext) -> Result<Vec<u8>> {
        let mut command = self.command(context)?;
        let mut child = match command.stdout(Stdio::piped()).kill_on_drop(true).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let hint = self
                    .config
                    .install_hint
                    .as_deref()
                    .unwrap_or("Install it, or give its full path: sudo has a PATH of its own");
                bail!("it was not found. {hint}")
            }
            child => child.map_err(Error::message)?,
        };
        let (output, messages) =
            tokio::try_join!(read_limited(child.stdout.take()), read_limited(child.stderr.take()))?;
        let status = child.wait().await?;
        ensure!(status.success(), "{status} {}", printable(&String::from_utf8_lossy(&messages), MAX_MESSAGE_CHARS));
        Ok(output)
    }

    fn command(&self, context: &KubeContext) -> Result<Command> {
        let config = &self.config;
        // A path is relative to the kubeconfig, and a bare name is looked up in PATH.
        let dir = self.kubeconfig.parent().filter(|_| config.command.contains('/')).unwrap_or(Path::new(""));
        // Resolved here, or a PATH in the entry's `env` would choose another program than the one that was checked.
        let program = kuberc::resolve(&dir.join(&config.command));
        kuberc::check(&program, self.owner)?;
        let mut command = Command::new(program);
        let terminal = match self.owner {
            Some(uid) => owner::drop_privileges(&mut command, uid)?,
            None => owner::Terminal::Shared,
        };
        let has_terminal = terminal == owner::Terminal::Shared && std::io::stdin().is_terminal();
        let is_interactive = match config.interactive_mode {
            Some(InteractiveMode::Never) => false,
            Some(InteractiveMode::Always) if !has_terminal => {
                bail!("its interactiveMode is Always, but it has no terminal")
            }
            _ => has_terminal,
        };
        command.args(config.args.iter().flatten());
        command.envs(config.env.iter().flatten().map(|it| (&it.name, it.value.as_deref().unwrap_or_default())));
        command.env("KUBERNETES_EXEC_INFO", self.request(context, is_interactive).to_string());
        command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() });
        Ok(command)
    }

    fn request(&self, context: &KubeContext, is_interactive: bool) -> Value {
        let mut spec = json!({"interactive": is_interactive});
        if self.config.provide_cluster_info == Some(true) {
            let fields = [
                ("server", Some(context.server.clone().into())),
                ("tls-server-name", context.tls_server_name.clone().map(Value::from)),
                ("insecure-skip-tls-verify", context.skips_tls_verify.then_some(true.into())),
                ("certificate-authority-data", context.ca_pem.as_ref().map(|pem| BASE64_STANDARD.encode(pem).into())),
                ("proxy-url", context.proxy_url.clone().map(Value::from)),
                ("config", self.cluster_extension.clone()),
            ];
            spec["cluster"] = fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        }
        json!({"apiVersion": self.config.api_version, "kind": "ExecCredential", "spec": spec})
    }

    /// No error quotes the output.
    fn decode(&self, output: &[u8], context: &KubeContext, now: Timestamp) -> Result<Credentials> {
        let document = input::document(&String::from_utf8_lossy(output)).and_then(|document| document.to_value());
        let response =
            document.ok().filter(|it| it["kind"] == "ExecCredential").context("its output is not an ExecCredential")?;
        let version = &self.config.api_version;
        ensure!(response["apiVersion"] == *version, "its output does not have the apiVersion {version}");
        let field = |name| api::json::non_empty_str(&response["status"], name);
        let token = field("token").map(str::to_owned);
        let identity_pem = match (field("clientCertificateData"), field("clientKeyData")) {
            (Some(certificate), Some(key)) => Some(format!("{certificate}\n{key}").into_bytes()),
            (None, None) if token.is_some() => None,
            _ => bail!("its status needs a token, or both clientCertificateData and clientKeyData"),
        };
        let expiry = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose();
        let expiry = expiry.ok().context("its status.expirationTimestamp is not an RFC 3339 time")?;
        let renew_at =
            expiry.map(|time| time - (now.duration_until(time) / 2).clamp(SignedDuration::ZERO, RENEWAL_MARGIN));
        Ok(Credentials { tls: TlsCredentials { ca_pem: context.ca_pem.clone(), identity_pem }, token, renew_at })
    }
}

async fn read_limited(pipe: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}
