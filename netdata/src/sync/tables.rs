//! Replaces the Service tables whole, and restores those that another process has deleted.

use api::net::ip_family::{Family, HasIpFamily};

use super::{ServiceProxy, SyncState, TableState};
use crate::{
    error::Result,
    names::Names,
    nft::{self, batch::keyword},
    podnet::{self, AntiSpoofing, Network},
    proxy::{
        affinity, base_chains,
        host_firewall::{self, SyncPass},
    },
    status::NetworkComponent,
};

/// Which of this node's tables another process has deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MissingTables {
    rules: bool,
    anti_spoofing: bool,
}

impl ServiceProxy {
    /// Restores deleted tables and updates the host firewall rules.
    pub(super) async fn check_tables(&self, state: &mut SyncState) {
        let names = &self.settings.names;
        let configs = self.configs(state.disabled);
        let network = *self.settings.network.borrow();
        let Ok(chains) = nft::chains().await else { return };
        let pass = if state.table_state == TableState::Unknown { SyncPass::First } else { SyncPass::Again };
        let firewall_result =
            host_firewall::allow_pod_traffic(&chains, configs.iter().map(|config| &config.base), pass).await;
        self.settings.network_health.record(NetworkComponent::HostFirewall, &firewall_result);
        if state.table_state == TableState::Unknown {
            return;
        }
        let tables = nft::tables_in(&chains);
        let families = configs.iter().map(|config| config.proxy.cluster_cidr.family());
        let missing = missing_tables(names, families, &tables, network.map(|network| network.anti_spoofing));
        if missing.rules {
            tracing::warn!("the Service rules table was deleted by another process; restoring it");
            self.invalidate(state);
        }
        if let (true, Some(Network { pod_cidrs, .. })) = (missing.anti_spoofing, network) {
            podnet::apply_anti_spoofing(names, pod_cidrs, &self.settings.allowed_sources).await;
        }
    }

    /// Schedules a full replacement after another process changed the table.
    pub(super) fn invalidate(&self, state: &mut SyncState) {
        state.table_state = TableState::Unknown;
        // Connections opened while the rules were missing were tracked without NAT, and stay so until their entries are
        // deleted.
        for ruleset in &*self.rulesets() {
            state.dirty.extend(ruleset.owners().cloned());
            state.flows.extend(ruleset.tcp_destinations());
        }
    }

    /// Builds the script that replaces all tables, and also returns its affinity set declarations. The script is
    /// written in chunks: as one string, it would take a sixth of the heap.
    fn script(&self, state: &SyncState) -> Result<(nft::Script, String)> {
        let (mut script, mut sets) = (nft::Script::of(b"")?, String::new());
        for (config, ruleset) in self.configs(state.disabled).iter().zip(&*self.rulesets()) {
            for chunk in base_chains::replace(&config.base, ruleset) {
                sets.extend(affinity::set_declarations(&chunk));
                script.add(chunk.as_bytes())?;
            }
            script.add(state.ranges.fill(config.base.table()).as_bytes())?;
            if let Some(pod_cidr) = self.pod_cidrs().and_then(|cidrs| cidrs.get(config.base.table().family)) {
                script.add(base_chains::tunnel_snat(&config.base, pod_cidr).as_bytes())?;
            }
        }
        Ok((script, sets))
    }

    /// Returns commands that copy the current affinity entries into the declared sets.
    async fn affinity_entries(&self, sets: &str) -> String {
        let mut commands = String::new();
        for config in self.settings.configs.iter().filter(|_| !sets.is_empty()) {
            let table = config.base.table();
            // The table may not exist yet.
            if let Ok(listing) = nft::list_table(table).await {
                commands += &affinity::carry_over(table, sets, &listing);
            }
        }
        commands
    }

    pub(super) async fn replace(&self, state: &SyncState) -> Result<()> {
        let (mut script, sets) = self.script(state)?;
        let affinity_commands = self.affinity_entries(&sets).await;
        script.add(affinity_commands.as_bytes())?;
        match script.apply().await {
            // Losing affinity is better than having no rules.
            Err(_) if !affinity_commands.is_empty() => self.script(state)?.0.apply().await?,
            result => result?,
        }
        Ok(())
    }
}

/// Returns which of this node's tables are missing. The bridge table counts only if the kernel supports it.
fn missing_tables(
    names: &Names,
    mut families: impl Iterator<Item = Family>,
    tables: &[String],
    anti_spoofing: Option<AntiSpoofing>,
) -> MissingTables {
    let missing = |family: &str| !tables.contains(&format!("{family} {}", names.table));
    let rules = families.any(|family| missing(keyword(family)));
    MissingTables { rules, anti_spoofing: anti_spoofing == Some(AntiSpoofing::Required) && missing("bridge") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        Names::new("0000000a")
    }

    #[test]
    fn bridge_table_is_missing_only_if_supported() {
        let (ip, bridge) = ("ip minik8s-0000000a", "bridge minik8s-0000000a");
        for (tables, anti_spoofing, rules_lost, anti_spoofing_lost) in [
            (vec![ip, bridge], Some(AntiSpoofing::Required), false, false),
            (vec!["ip minik8s-0000000b", "bridge filter"], Some(AntiSpoofing::Required), true, true),
            (vec![ip], Some(AntiSpoofing::Required), false, true),
            (vec![ip], Some(AntiSpoofing::Unsupported), false, false),
            (vec![ip], None, false, false),
            (vec![bridge], Some(AntiSpoofing::Required), true, false),
        ] {
            let tables: Vec<String> = tables.into_iter().map(str::to_owned).collect();
            let expected = MissingTables { rules: rules_lost, anti_spoofing: anti_spoofing_lost };
            let missing =
                |families: &[Family]| missing_tables(&names(), families.iter().copied(), &tables, anti_spoofing);
            assert_eq!(missing(&[Family::V4]), expected, "{tables:?} {anti_spoofing:?}");
            assert!(missing(&[Family::V4, Family::V6]).rules, "there is no table for IPv6");
        }
    }
}
