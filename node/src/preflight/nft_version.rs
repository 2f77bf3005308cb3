//! Tells an old `nft` from a kernel that lacks nftables features: both reject the node's rules.

use std::process::Command;

use super::{Necessity, Requirement};

/// The first release whose grammar is known to have every form that the node's rules use.
const MIN_VERSION: [u32; 3] = [1, 0, 2];
/// The requirement that the rules are accepted.
pub const RULES: &str = "nftables";

/// Returns what `nft --version` prints; empty if it cannot be run.
pub fn read() -> String {
    let output = netdata::nft::program().and_then(|nft| Command::new(nft).arg("--version").output().ok());
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Puts the `nft version` requirement before the results of the kernel probes. The probes decide whether a node can
/// run. If `nft` is old and has rejected the rules, the failed nftables probes say nothing about the kernel, so they
/// report the old version as their cause.
pub fn explain(version_text: &str, mut probes: Vec<Requirement>) -> Vec<Requirement> {
    let Some(version) = parse(version_text) else { return probes };
    let mut requirement = Requirement { name: "nft version", necessity: Necessity::Optional, state: Ok(()) };
    if version.as_slice() < MIN_VERSION.as_slice() {
        let [found, needed] = [version.as_slice(), MIN_VERSION.as_slice()]
            .map(|version| version.iter().map(u32::to_string).collect::<Vec<_>>().join("."));
        requirement.state =
            Err(format!("nft {found} is too old for the node's rules: install nftables {needed} or later"));
        if probes.iter().any(|probe| probe.name == RULES && probe.state.is_err()) {
            requirement.necessity = Necessity::Required;
            for probe in probes.iter_mut().filter(|probe| probe.name.starts_with(RULES) && probe.state.is_err()) {
                probe.state.clone_from(&requirement.state);
            }
        }
    }
    probes.insert(0, requirement);
    probes
}

/// Reads `nftables v1.0.6 (Lester Gooch #5)`.
fn parse(text: &str) -> Option<Vec<u32>> {
    text.split_whitespace().nth(1)?.strip_prefix('v')?.split('.').map(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::ensure, *};

    #[test]
    fn old_nft_is_blamed_instead_of_the_kernel() {
        for (text, rules, expected) in [
            (
                "nftables v0.9.8 (E.D.S.)\n",
                Err("CONFIG"),
                Some("nft 0.9.8 is too old for the node's rules: install nftables 1.0.2"),
            ),
            ("nftables v1.0.1 (Fearless Fosdick #3)\n", Ok(()), None),
            ("nftables v1.0.2 (Lester Gooch)\n", Err("CONFIG"), Some("CONFIG")),
            ("nftables v1.0.10.1 (x)\n", Err("CONFIG"), Some("CONFIG")),
            ("", Err("CONFIG"), Some("CONFIG")),
        ] {
            let probe =
                Requirement { name: RULES, necessity: Necessity::Required, state: rules.map_err(str::to_owned) };
            let found = explain(text, vec![probe]);
            let error = ensure(&found).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{text}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{found:?}");
            assert_eq!(format!("{found:?}").contains("CONFIG"), expected == Some("CONFIG"), "{found:?}");
        }
    }

    #[test]
    fn reads_the_installed_version() {
        assert!(parse(&read()).is_some_and(|version| version.len() >= 3), "{}", read());
    }
}
