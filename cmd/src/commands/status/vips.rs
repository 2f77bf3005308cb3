//! The API's virtual IPs and their holders. Pure.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::{members, text};

/// Returns the addresses of a server's `--api-vip`.
pub fn of_member(member: &Value) -> Vec<IpAddr> {
    entries(member).map(|(ip, _)| ip).collect()
}

/// Returns the URL of a server's first virtual IP.
pub fn url(member: &Value) -> Option<String> {
    let address: SocketAddr = member["url"].as_str()?.strip_prefix("https://")?.parse().ok()?;
    Some(format!("https://{}", SocketAddr::new(entries(member).next()?.0, address.port())))
}

/// Formats one line per virtual IP.
pub fn describe(status: &Value) -> Vec<String> {
    let mut ips: Vec<IpAddr> = members(status).flat_map(of_member).collect();
    ips.sort();
    ips.dedup();
    let line = |ip| match members(status).find(|member| entries(member).any(|entry| entry == (ip, true))) {
        Some(holder) => format!("virtual IP {ip} is held by {} at {}", text(&holder["name"]), text(&holder["url"])),
        None => format!("virtual IP {ip} is held by no reachable server: it needs one with quorum in its subnet"),
    };
    ips.into_iter().map(line).collect()
}

/// Yields each address, and whether the server holds it.
fn entries(member: &Value) -> impl Iterator<Item = (IpAddr, bool)> {
    let entries = member["apiVIPs"].as_array().into_iter().flatten();
    entries.filter_map(|entry| Some((entry["ip"].as_str()?.parse().ok()?, entry["held"] == true)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_the_holder_of_each_address() {
        let vips = json!([{"ip": "fd00::9", "held": false}, {"ip": "10.0.0.9", "held": true}]);
        let member = json!({"name": "a", "url": "https://10.0.0.1:443", "apiVIPs": vips});
        assert_eq!(url(&member).as_deref(), Some("https://[fd00::9]:443"));
        let lines = describe(&json!({"members": [{"name": "older"}, member]}));
        assert_eq!(lines[0], "virtual IP 10.0.0.9 is held by a at https://10.0.0.1:443");
        assert!(lines[1].contains("fd00::9 is held by no reachable server"), "{lines:?}");
    }
}
