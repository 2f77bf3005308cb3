//! The content of a user's kubeconfig.

use std::net::{IpAddr, SocketAddr};

use api::cluster_api::ClusterStatus;
use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::Url;
use serde_json::{Value, json};

use super::Issued;
use crate::status::endpoint;

/// PEM.
pub struct Credentials<'a> {
    pub ca: &'a [u8],
    pub certificate: &'a [u8],
    pub key: &'a [u8],
}

/// All entries have a name that is unique to the file, because kubectl merges kubeconfigs by name.
pub fn content(issued: &Issued, server: &str, credentials: &Credentials<'_>) -> Value {
    let name = format!("{}@minik8s-{}", issued.user, issued.id);
    let mut context = json!({"cluster": name, "user": name});
    if let Some(namespace) = issued.namespaces.first() {
        context["namespace"] = namespace.as_str().into();
    }
    let [ca, certificate, key] =
        [credentials.ca, credentials.certificate, credentials.key].map(|pem| BASE64_STANDARD.encode(pem));
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "clusters": [{"name": name, "cluster": {"server": server, "certificate-authority-data": ca}}],
        "contexts": [{"name": name, "context": context}],
        "users": [{"name": name, "user": {"client-certificate-data": certificate, "client-key-data": key}}],
    })
}

/// Returns the URL at which other machines reach the cluster, or `None` if it listens only on loopback. `in_use` is the
/// administrator's own, if that needs no further setting.
pub fn server_url(in_use: Option<&str>, status: &ClusterStatus) -> Option<String> {
    let in_use = in_use.filter(|url| !is_loopback(url));
    let is_members = |url: &&str| status.members.iter().any(|member| member.url.as_deref() == Some(*url));
    // A name, a load balancer or a forwarded port, which the administrator has chosen.
    if let Some(url) = in_use.filter(|url| !is_members(url)) {
        return Some(url.to_owned());
    }
    let virtual_ip = status.members.iter().find_map(|member| {
        let ip = member.api_vips.as_ref()?.first()?.ip;
        Some(format!("https://{}", SocketAddr::new(ip, endpoint(member)?.port())))
    });
    // A development cluster's own address is one for its pods.
    let responder = status.members.iter().find(|member| member.id == status.id && !status.development);
    let advertised = responder.and_then(|member| member.url.clone()).filter(|url| !is_loopback(url));
    virtual_ip.or_else(|| in_use.map(str::to_owned)).or(advertised)
}

fn is_loopback(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use api::cluster_api::{Member, Vip};

    use super::*;
    use crate::kubeconfig::State;

    #[test]
    fn server_is_one_that_other_machines_reach() {
        const LOOPBACK: &str = "https://127.0.0.1:6443";
        const MEMBER: &str = "https://10.0.0.1:6443";
        const NAME: &str = "https://k8s.example.org";
        for (in_use, advertised, vip, expected) in [
            (LOOPBACK, MEMBER, None, Some(MEMBER)),
            ("https://[::1]:6443", MEMBER, Some("fd00::9"), Some("https://[fd00::9]:6443")),
            (MEMBER, MEMBER, Some("10.0.0.9"), Some("https://10.0.0.9:6443")),
            (NAME, MEMBER, Some("10.0.0.9"), Some(NAME)),
            (LOOPBACK, LOOPBACK, None, None),
        ] {
            let api_vips = vip.map(|ip| vec![Vip { ip: ip.parse().unwrap(), held: true }]);
            let members = vec![Member { url: Some(advertised.to_owned()), api_vips, ..Member::default() }];
            let status = ClusterStatus { members, ..ClusterStatus::default() };
            assert_eq!(server_url(Some(in_use), &status).as_deref(), expected, "{in_use} {vip:?}");
        }
    }

    #[test]
    fn names_stay_text() {
        for (user, namespace) in [("ann@example.org", "123"), ("*a: #b", "no"), ("null", "1e3")] {
            let issued = Issued {
                id: "01".to_owned(),
                user: user.to_owned(),
                role: "view".to_owned(),
                namespaces: vec![namespace.to_owned(), "other".to_owned()],
                expires: String::new(),
                state: State::Valid,
            };
            let written = content(&issued, "https://a:6443", &Credentials { ca: b"a", certificate: b"b", key: b"c" });
            let read: Value = serde_saphyr::from_str(&machine::kubeconfig::yaml(&written).unwrap()).unwrap();
            assert_eq!(read, written);
            assert_eq!(read["contexts"][0]["context"]["namespace"], namespace);
        }
    }
}
