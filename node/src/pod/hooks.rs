//! Runs `postStart` and `preStop` lifecycle hooks.

use std::{net::IpAddr, sync::Arc, time::Duration};

use client::events::EventNote;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, LifecycleHandler, Pod};
use runtime::ContainerId;
use tokio::sync::oneshot;

use crate::{
    context::Context,
    probe::{check, http},
};

/// Resolves when the container has exited, or has lost its sandbox.
pub type ContainerGone = oneshot::Receiver<()>;

/// The container attempt that a hook runs for.
pub struct HookTarget {
    pub pod: Arc<Pod>,
    pub container: Container,
    pub id: ContainerId,
    pub ip: Option<IpAddr>,
}

impl HookTarget {
    /// Runs the postStart hook, if any. It has no time limit, so it must end with its container: the pod's termination
    /// waits for it.
    pub async fn post_start(&self, context: &Context, gone: ContainerGone) -> Result<(), String> {
        let hook = self.container.lifecycle.as_ref().and_then(|hooks| hooks.post_start.as_ref());
        tokio::select! {
            biased;
            result = self.run(context, hook) => result,
            _ = gone => Err("the container exited before the hook finished".to_owned()),
        }
    }

    /// Runs the preStop hook, if any.
    pub async fn pre_stop(&self, context: &Context, timeout: Duration) -> Result<(), String> {
        let hook = self.container.lifecycle.as_ref().and_then(|hooks| hooks.pre_stop.as_ref());
        let result = tokio::time::timeout(timeout, self.run(context, hook)).await;
        result.unwrap_or_else(|_| Err(format!("timed out after {timeout:?}")))
    }

    /// Dropping the future kills the hook's command.
    async fn run(&self, context: &Context, hook: Option<&LifecycleHandler>) -> Result<(), String> {
        match hook {
            None => {}
            Some(LifecycleHandler { exec: Some(exec), .. }) => {
                let command = exec.command.as_deref().unwrap_or_default();
                let result = check::exec_check(context.runtime.as_ref(), &self.id, command, Duration::MAX).await;
                result.map_err(|error| error.to_string())?;
            }
            Some(LifecycleHandler { http_get: Some(get), .. }) => {
                if let Some(note) = http_hook(get, &self.container, self.ip).await? {
                    context.events.pod(&self.pod, None, note);
                }
            }
            Some(LifecycleHandler { sleep: Some(sleep), .. }) => {
                tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
            }
            Some(_) => return Err("the hook has no supported handler".to_owned()),
        }
        Ok(())
    }
}

/// Succeeds with any response. Returns an event if an HTTPS request had to be repeated as HTTP.
async fn http_hook(
    get: &HTTPGetAction,
    container: &Container,
    ip: Option<IpAddr>,
) -> Result<Option<EventNote>, String> {
    let request = http::Request::new(get, container, ip, "kube-lifecycle").map_err(|error| error.to_string())?;
    let (response, note) = match http::get(&request).await {
        Err(error) if http::is_plaintext_server(&error) => {
            let message = format!(
                "The HTTPS hook of container {} reached an HTTP server, and was repeated as HTTP",
                container.name
            );
            let response = http::get(&request.without_tls()).await.map_err(|_| error);
            (response, Some(EventNote::warning("LifecycleHTTPFallback", message)))
        }
        response => (response, None),
    };
    let response = response.map_err(|error| http::error_message(&request, &error))?;
    // A handler may send its headers first, and end the body when its work is done.
    let _ = response.body().await;
    Ok(note)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::probe::http::tests::Server;

    #[tokio::test]
    async fn any_http_response_satisfies_a_hook() {
        for (response, is_ok) in [
            ("HTTP/1.1 404 Not Found\r\n\r\n", true),
            ("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 20\r\n\r\nhalf", true),
            ("", false),
        ] {
            let get = Server::start(&[response]).await.action(json!({}));
            assert_eq!(http_hook(&get, &Container::default(), None).await.ok(), is_ok.then_some(None), "{response}");
        }
    }

    #[tokio::test]
    async fn https_falls_back_to_http_without_credentials() {
        let mut server = Server::start(&["HTTP/1.1 400 Bad Request\r\n\r\n"]).await;
        let get =
            server.action(json!({"scheme": "HTTPS", "httpHeaders": [{"name": "authorization", "value": "secret"}]}));
        let note = http_hook(&get, &Container::default(), None).await.expect("a response");
        assert_eq!(note.map(|note| note.reason), Some("LifecycleHTTPFallback"));
        let request = server.last_request();
        assert!(request.contains("User-Agent: kube-lifecycle/") && !request.contains("secret"), "{request}");
    }
}
