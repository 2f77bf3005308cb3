//! The cgroups of pods and containers: their place in the hierarchy, their limits and their usage.

use super::{ContainerId, Error, PodUsage, Resources, Runtime, SandboxSpec};
use crate::host::net_stats;

impl Runtime {
    /// Updates the limits of running containers and of their pod.
    pub async fn resize(
        &self,
        pod_uid: &str,
        containers: &[(ContainerId, Resources)],
        pod: &Resources,
    ) -> Result<(), Error> {
        let sandbox = self.read_spec(pod_uid).ok_or_else(|| Error::NoSandbox { uid: pod_uid.to_owned() })?;
        let (group, cgroups) = (self.pod_cgroup(&sandbox), &self.inner.host_features.cgroups);
        // A child cgroup cannot exceed its parent, so set the pod's limits both before (for growth) and after (for
        // shrinking).
        let _ = cgroups.apply_limits(&group, pod);
        let mut errors = Vec::new();
        for (id, limits) in containers {
            let container = format!("{group}/{}", id.local_name());
            errors.extend(cgroups.apply_limits(&container, limits));
            cgroups.configure_oom(&container, limits);
        }
        errors.extend(cgroups.apply_limits(&group, pod));
        match errors.is_empty() {
            true => Ok(()),
            false => Err(Error::Invalid { subject: pod_uid.to_owned(), message: errors.join("; ") }),
        }
    }

    /// Returns the usage of a pod's running containers.
    pub async fn usage(&self, pod_uid: &str) -> PodUsage {
        let (Some(sandbox), Ok(containers)) = (self.read_spec(pod_uid), self.status(pod_uid).await) else {
            return PodUsage::default();
        };
        let (group, cgroups) = (self.pod_cgroup(&sandbox), &self.inner.host_features.cgroups);
        // Any running container will do, since all share the pod's network namespace.
        let netns_pid = containers.iter().find_map(|container| container.pid).filter(|_| !sandbox.host_network);
        let running = containers.into_iter().filter(|container| container.pid.is_some());
        let usages = running.filter_map(|container| {
            let usage = cgroups.usage(&format!("{group}/{}", container.id.local_name()))?;
            Some((container.id.name, usage))
        });
        PodUsage { containers: usages.collect(), interfaces: netns_pid.map(net_stats::of_process).unwrap_or_default() }
    }

    /// Creates the pod's cgroup and its parents, with their limits.
    pub(super) fn create_pod_cgroup(&self, spec: &SandboxSpec) {
        let host_features = &self.inner.host_features;
        let all_pods = Resources { pids_limit: host_features.max_pids, ..Resources::default() };
        for (group, limits) in [(&self.inner.cgroup, &all_pods), (&self.pod_cgroup(spec), &spec.resources)] {
            for warning in host_features.cgroups.apply_limits(group, limits) {
                self.warn_once("pod limits", &warning);
            }
        }
    }

    /// Kills the pod's processes and removes its cgroup.
    pub(super) fn remove_pod_cgroup(&self, uid: &str) -> Result<(), Error> {
        let cgroups = &self.inner.host_features.cgroups;
        // Try the cgroup of every QoS class, since the pod's spec may be gone by now.
        for node in [&self.inner.cgroup, &self.inner.legacy_cgroup] {
            for qos in ["", "/burstable", "/besteffort"] {
                let group = format!("{node}{qos}/pod{uid}");
                cgroups.kill(&group);
                cgroups.remove(&group).map_err(Error::io("remove the cgroup of pod", uid))?;
            }
        }
        Ok(())
    }

    pub(super) fn pod_cgroup(&self, spec: &SandboxSpec) -> String {
        let cgroup_under = |node: &str| match spec.qos.cgroup() {
            "" => format!("{node}/pod{}", spec.uid),
            class => format!("{node}/{class}/pod{}", spec.uid),
        };
        // A pod that an earlier release started stays in its legacy cgroup.
        let legacy = cgroup_under(&self.inner.legacy_cgroup);
        if self.inner.host_features.cgroups.exists(&legacy) { legacy } else { cgroup_under(&self.inner.cgroup) }
    }

    pub(super) fn container_cgroup(&self, sandbox: &SandboxSpec, id: &ContainerId) -> String {
        format!("{}/{}", self.pod_cgroup(sandbox), id.local_name())
    }

    pub(super) fn shim_cgroup(&self) -> String {
        format!("{}/shims", self.inner.cgroup)
    }
}
