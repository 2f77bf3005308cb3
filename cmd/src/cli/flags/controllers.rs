//! Flags of the controller manager.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use controllers::{DEFAULT_HELM_JOB_IMAGE, MIN_NODE_MONITOR_GRACE, NODE_MONITOR_GRACE, Selection, SelectionError};

use super::{acme::Acme, values::duration};

const ALL: &str = "*";
/// Keeps deadlines within the range of timers. Tolerations can keep pods for longer.
const MAX_NODE_MONITOR_GRACE: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Args, Clone, Debug)]
pub struct Controllers {
    /// Controllers to run, by kube-controller-manager's names: `NAME` enables one, `-NAME` disables one, and `*`
    /// enables the rest. An empty value disables all.
    #[arg(long, env = "MINIK8S_CONTROLLERS", default_value = ALL, value_name = "NAME", value_delimiter = ',')]
    #[arg(allow_hyphen_values = true, value_parser = controller_item)]
    pub controllers: Vec<String>,
    /// Image that runs Helm for HelmChart objects. It needs Helm 3 or 4 on its PATH.
    #[arg(long, env = "MINIK8S_HELM_JOB_IMAGE", default_value = DEFAULT_HELM_JOB_IMAGE, value_name = "IMAGE")]
    #[arg(value_parser = image_name)]
    pub helm_job_image: String,
    /// How long a node may miss heartbeats before it is marked unreachable. At least 20s.
    #[arg(long, env = "MINIK8S_NODE_MONITOR_GRACE_PERIOD", default_value = "40s", value_name = "DURATION")]
    #[arg(value_parser = grace_period)]
    pub node_monitor_grace_period: Duration,
    #[command(flatten)]
    pub acme: Acme,
}

impl Default for Controllers {
    fn default() -> Controllers {
        Controllers {
            controllers: vec![ALL.to_owned()],
            helm_job_image: DEFAULT_HELM_JOB_IMAGE.to_owned(),
            node_monitor_grace_period: NODE_MONITOR_GRACE,
            acme: Acme::default(),
        }
    }
}

impl Controllers {
    /// Checks the list of controllers. The error does not name the flag, because the list may have another source.
    pub fn validate(&self) -> Result<(), String> {
        Selection::parse(&self.controllers).map(drop).map_err(|error| error.to_string())
    }

    pub fn config(&self, networks: &super::Networks, root_ca_pem: &str) -> anyhow::Result<controllers::Config> {
        Ok(controllers::Config {
            controllers: Selection::parse(&self.controllers).context("--controllers")?,
            acme: self.acme.config()?,
            helm_job_image: self.helm_job_image.clone(),
            cluster_cidr: networks.cluster_cidr.parse().context("--cluster-cidr")?,
            load_balancer_pool: networks.pool().map_err(anyhow::Error::msg)?,
            root_ca_pem: root_ca_pem.to_owned(),
            node_monitor_grace: self.node_monitor_grace_period,
        })
    }
}

fn controller_item(item: &str) -> Result<String, SelectionError> {
    Selection::parse(&[ALL, item]).map(|_| item.to_owned())
}

fn grace_period(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        period if period < MIN_NODE_MONITOR_GRACE => {
            Err(format!("must be at least {MIN_NODE_MONITOR_GRACE:?}, twice the interval of a node's heartbeats"))
        }
        period if period > MAX_NODE_MONITOR_GRACE => Err("must be at most 365d".to_owned()),
        period => Ok(period),
    }
}

fn image_name(name: &str) -> Result<String, &'static str> {
    let is_valid = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid { Ok(name.to_owned()) } else { Err("expected an image name, such as registry.example.com/helm:4.0.0") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grace_period_is_bounded() {
        for (text, is_valid) in [("0", false), ("19s", false), ("20s", true), ("365d", true), ("366d", false)] {
            assert_eq!(grace_period(text).is_ok(), is_valid, "{text}");
        }
    }
}
