//! Flags for the cgroups of pods.

use clap::Args;
use runtime::{CgroupSettings, PidLimit, SwapBehavior};

/// The kernel rejects a larger limit.
const MAX_PIDS: i64 = 1 << 22;

#[derive(Args, Clone, Debug)]
pub struct Cgroups {
    /// Maximum number of processes and threads in each pod, or -1 for no limit. The default is a quarter of those
    /// of all pods.
    #[arg(long, env = "MINIK8S_POD_MAX_PIDS", value_name = "N", allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i64).range(-1..=MAX_PIDS))]
    pub pod_max_pids: Option<i64>,
    /// Whether containers may swap: NoSwap, or LimitedSwap for Burstable pods on cgroup v2.
    #[arg(long, env = "MINIK8S_SWAP_BEHAVIOR", value_name = "BEHAVIOR", default_value = "NoSwap")]
    #[arg(value_parser = swap_behavior)]
    pub swap_behavior: SwapBehavior,
}

impl Cgroups {
    pub fn settings(&self) -> CgroupSettings {
        let pod_max_pids = match self.pod_max_pids {
            None => PidLimit::ShareOfNode,
            // The kubelet also takes 0 for no limit.
            Some(..=0) => PidLimit::Unlimited,
            Some(limit) => PidLimit::Fixed(limit),
        };
        CgroupSettings { pod_max_pids, swap_behavior: self.swap_behavior }
    }
}

fn swap_behavior(text: &str) -> Result<SwapBehavior, String> {
    match text {
        "NoSwap" => Ok(SwapBehavior::NoSwap),
        "LimitedSwap" => Ok(SwapBehavior::LimitedSwap),
        _ => Err("expected NoSwap or LimitedSwap".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        cgroups: Cgroups,
    }

    fn parse(line: &str) -> Result<CgroupSettings, String> {
        let parsed = Flags::try_parse_from(["minik8s"].into_iter().chain(line.split_whitespace()));
        parsed.map(|flags| flags.cgroups.settings()).map_err(|error| error.to_string())
    }

    #[test]
    fn parses_cgroup_flags() {
        assert_eq!(parse(""), Ok(CgroupSettings::default()));
        for line in ["--pod-max-pids -1", "--pod-max-pids 0 --swap-behavior NoSwap"] {
            assert_eq!(parse(line).map(|it| it.pod_max_pids), Ok(PidLimit::Unlimited), "{line}");
        }
        let expected = CgroupSettings { pod_max_pids: PidLimit::Fixed(100), swap_behavior: SwapBehavior::LimitedSwap };
        assert_eq!(parse("--pod-max-pids 100 --swap-behavior LimitedSwap"), Ok(expected));
        for (flag, value) in
            [("--pod-max-pids", "-2"), ("--pod-max-pids", "4194305"), ("--swap-behavior", "UnlimitedSwap")]
        {
            assert!(parse(&format!("{flag} {value}")).is_err_and(|error| error.contains(flag)), "{flag} {value}");
        }
    }
}
