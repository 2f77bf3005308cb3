//! The API's virtual IPs and their holders. Pure.

use std::net::{IpAddr, SocketAddr};

use api::cluster_api::{ClusterStatus, Member, Vip};
use operations::status::{endpoint, text};

/// Returns the addresses of a server's `--api-vip`.
pub fn of_member(member: &Member) -> Vec<IpAddr> {
    entries(member).iter().map(|vip| vip.ip).collect()
}

/// Returns the URL of a server's first virtual IP.
pub fn url(member: &Member) -> Option<String> {
    Some(format!("https://{}", SocketAddr::new(entries(member).first()?.ip, endpoint(member)?.port())))
}

/// Formats one line per virtual IP.
pub fn describe(status: &ClusterStatus) -> Vec<String> {
    let mut ips: Vec<IpAddr> = status.members.iter().flat_map(of_member).collect();
    ips.sort();
    ips.dedup();
    let line = |ip| match status.members.iter().find(|member| entries(member).contains(&Vip { ip, held: true })) {
        Some(holder) => {
            format!("virtual IP {ip} is held by {} at {}", text(holder.name.as_deref()), text(holder.url.as_deref()))
        }
        None => format!("virtual IP {ip} is held by no reachable server: it needs one with quorum in its subnet"),
    };
    ips.into_iter().map(line).collect()
}

fn entries(member: &Member) -> &[Vip] {
    member.api_vips.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::status::tests::decode;

    #[test]
    fn names_the_holder_of_each_address() {
        let vips = json!([{"ip": "fd00::9", "held": false}, {"ip": "10.0.0.9", "held": true}]);
        let member = json!({"name": "a", "url": "https://10.0.0.1:443", "apiVIPs": vips});
        let status = decode(json!({"members": [{"name": "older"}, member]}));
        assert_eq!(url(&status.members[1]).as_deref(), Some("https://[fd00::9]:443"));
        let lines = describe(&status);
        assert_eq!(lines[0], "virtual IP 10.0.0.9 is held by a at https://10.0.0.1:443");
        assert!(lines[1].contains("fd00::9 is held by no reachable server"), "{lines:?}");
    }
}
