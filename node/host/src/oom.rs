//! Keeps the kernel's OOM killer away from the server and the agent.
//!
//! Children inherit a score, so each kind of child is given its own: the shim sets those of shims and
//! containers, and `netdata` those of CNI plugins and `nft`.

/// The kubelet's score: below that of every shim and container, but not exempt.
const OOM_SCORE_ADJ: &str = "-999";

/// Lowers this process's score. A host refuses that without `CAP_SYS_RESOURCE`, and the process then runs as it is.
pub fn protect_self() {
    if super::isolation::is_rootless() {
        return;
    }
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJ) {
        tracing::info!(%error, "cannot set oom_score_adj to {OOM_SCORE_ADJ}, which needs CAP_SYS_RESOURCE");
    }
}
