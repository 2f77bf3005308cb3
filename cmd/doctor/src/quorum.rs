//! Explains why the servers of the embedded store have no leader.
//!
//! A server that does not respond may only have moved, and a recovery would discard its newer writes. So the advice
//! names a recovery last, and not at all once any server is known to have moved.

use std::net::SocketAddr;

use api::cluster_api::{ClusterStatus, Member};

use crate::text;

/// Says which servers respond, and what to do.
pub fn explain(status: &ClusterStatus) -> Vec<String> {
    let voters = Vec::from_iter(status.members.iter().filter(|member| member.voter));
    if voters.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![format!(
        "{} of these servers must run and reach each other: {}",
        voters.len() / 2 + 1,
        text::list(voters.iter().copied().map(name))
    )];
    let moves = moves(status);
    let has_moves = !moves.is_empty();
    lines.extend(moves);
    if voters.iter().all(|member| member.responding == Some(true)) {
        lines.push("All of them respond. If they elect no leader within seconds, see their logs".to_owned());
        return lines;
    }
    let silent = Vec::from_iter(voters.iter().copied().filter(|member| member.responding == Some(false)));
    if !silent.is_empty() {
        let servers = silent.iter().map(|it| format!("{} at {}", name(it), it.url.as_deref().unwrap_or("its address")));
        lines.push(format!("No response from {}. Each may be off, cut off, or at a new address", text::list(servers)));
    }
    let own = status.members.iter().find(|member| member.id == status.id);
    let url = own.and_then(|member| member.url.as_deref()).map_or_else(|| "URL".to_owned(), shell_url);
    lines.push(format!(
        "Servers on one LAN find each other by themselves. On a server in another network, run \
         `sudo minik8s install --join {url}`"
    ));
    if !has_moves {
        lines.push("Only if their disks are lost for good, follow docs/operate/recovery.md".to_owned());
    }
    lines
}

/// Describes each server whose address is not the stored one.
pub(crate) fn moves(status: &ClusterStatus) -> Vec<String> {
    let describe = |member: &Member| {
        let url = member.url.as_ref()?;
        let stored = member.stored_url.as_ref()?;
        Some(format!("The server {} has moved to {url}; its stored address is {stored}", name(member)))
    };
    status.members.iter().filter_map(describe).collect()
}

/// Formats a URL for a command. A shell would expand the brackets of an IPv6 address.
fn shell_url(url: &str) -> String {
    if text::name(url) == url {
        return url.to_owned();
    }
    let is_address = url.strip_prefix("https://").is_some_and(|address| address.parse::<SocketAddr>().is_ok());
    if is_address { format!("'{url}'") } else { "URL".to_owned() }
}

fn name(member: &Member) -> &str {
    member.name.as_deref().unwrap_or(&member.id)
}
