//! Keeps a restore from rolling back a cluster that still runs.

use std::collections::BTreeSet;

use reporting::{Reporter, Result, bail};
use store::{Lineage, MemberInfo};

use super::{
    RestoreMode,
    probe::{self, Probe, RunningServer},
};

/// What this machine is to a cluster that has a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Machine {
    /// The other servers would rejoin a server that starts here.
    Member,
    /// The cluster runs with all its servers, and none of them looks for a peer here.
    Spare,
    Unknown,
}

/// Fails if the cluster of `members` has a leader and could be harmed, unless the restore is forced.
pub async fn check_cluster_is_down(
    probe: &Probe,
    members: &[MemberInfo],
    mode: RestoreMode,
    reporter: &Reporter,
) -> Result<Lineage> {
    let mut urls = probe::member_urls(members).await;
    let callers = probe::callers(&urls, &probe::own_ips()).await;
    urls.extend(callers);
    let Some(RunningServer { url, has_leader }) = probe.find(&urls).await else { return Ok(Lineage::Successor) };
    if !has_leader {
        reporter.warning(format!(
            "the server at {url} runs without a leader, and probably has newer data. To keep that, do not \
             start this server, and run `minik8s server recover` on that one"
        ));
        return Ok(Lineage::Successor);
    }
    let machine = if mode.in_place { Machine::Member } else { classify(probe, &url, &urls).await };
    if machine != Machine::Spare && !mode.force {
        let forced = match machine {
            Machine::Member => "To roll the whole cluster back, stop the other servers first, or add --force",
            _ => "To restore a separate copy on a spare machine, add --force",
        };
        bail!(
            "refusing to restore: the server at {url} has a leader, so the cluster still has quorum, and has the \
             changes that the snapshot lacks. To repair this server without loss, run `minik8s server reset` unless \
             its data directory is empty, and start it with --join {url} and --token. {forced}"
        );
    }
    if machine == Machine::Member {
        return Ok(Lineage::Successor);
    }
    reporter.warning(format!("the cluster still runs at {url}, so this restores a separate copy of it"));
    Ok(Lineage::Copy)
}

/// Prefers the current members of the server at `url` to those that were known before.
async fn classify(probe: &Probe, url: &str, known_urls: &BTreeSet<String>) -> Machine {
    let members = probe.status(url).await.map(|status| status.members);
    let urls = match &members {
        Some(members) => members.iter().filter_map(|member| member.url.clone()).collect(),
        None => known_urls.clone(),
    };
    if urls.len() > 1 && urls.iter().any(|url| probe::is_local(url)) {
        Machine::Member
    } else if members.is_some_and(|members| members.iter().all(|member| member.reachable == Some(true))) {
        Machine::Spare
    } else {
        Machine::Unknown
    }
}
