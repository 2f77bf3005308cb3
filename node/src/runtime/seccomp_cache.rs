//! Compiles the default seccomp profile to BPF once per variant, which libcontainer would do for every process.

use std::{
    collections::HashMap,
    error::Error,
    fs::File,
    io::{self, Read, Seek},
    sync::Mutex,
};

use client::lock;
use libseccomp::{ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::Deserialize;
use serde_json::Value;

/// Capabilities select among thousands of variants, of which a node sees a few. An entry takes about 20 kB.
const MAX_ENTRIES: usize = 16;

/// BPF programs by the JSON of their profiles.
#[derive(Default)]
pub struct SeccompCache(Mutex<HashMap<String, Vec<u8>>>);

impl SeccompCache {
    /// Returns the program that libcontainer would load for `profile`, a default profile that is adapted to it.
    pub fn program(&self, profile: &Value) -> io::Result<Vec<u8>> {
        let json = serde_json::to_string(profile)?;
        // Held while compiling, so that a burst of pods compiles once.
        let mut programs = lock(&self.0);
        if let Some(program) = programs.get(&json) {
            return Ok(program.clone());
        }
        let program = compile(serde_json::from_str(&json)?).map_err(io::Error::other)?;
        if programs.len() >= MAX_ENTRIES {
            programs.clear();
        }
        programs.insert(json, program.clone());
        Ok(program)
    }
}

/// The part of OCI's `linux.seccomp` that the default profile uses. Anything else is an error.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Profile {
    default_action: String,
    default_errno_ret: Option<i32>,
    architectures: Vec<String>,
    syscalls: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    names: Vec<String>,
    action: String,
    errno_ret: Option<i32>,
    args: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
#[serde(tag = "op", deny_unknown_fields)]
enum Condition {
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual {
        index: u32,
        value: u64,
        #[serde(rename = "valueTwo")]
        mask: u64,
    },
}

fn compile(profile: Profile) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
    let mut filter = ScmpFilterContext::new(ScmpAction::from_str(&profile.default_action, profile.default_errno_ret)?)?;
    for architecture in profile.architectures {
        filter.add_arch(architecture.parse()?)?;
    }
    for rule in profile.syscalls {
        let action = ScmpAction::from_str(&rule.action, rule.errno_ret)?;
        let comparison = |Condition::MaskedEqual { index, value, mask }| {
            ScmpArgCompare::new(index, ScmpCompareOp::MaskedEqual(mask), value)
        };
        let comparisons: Vec<_> = rule.args.into_iter().flatten().map(comparison).collect();
        // Calls that libseccomp does not know get the default action.
        for syscall in rule.names.iter().filter_map(|name| ScmpSyscall::from_name(name).ok()) {
            filter.add_rule_conditional(action, syscall, &comparisons)?;
        }
    }
    // Before version 2.6, libseccomp exports only to a descriptor.
    let mut file = File::from(memfd_create(c"seccomp", MFdFlags::MFD_CLOEXEC)?);
    filter.export_bpf(&file)?;
    file.rewind()?;
    let mut program = Vec::new();
    file.read_to_end(&mut program)?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::seccomp::{default_profile, for_libcontainer};
    use super::*;

    fn profile(capability: &str) -> Value {
        for_libcontainer(default_profile(&[capability.to_owned()].into()))
    }

    #[test]
    fn only_equal_profiles_share_a_program() {
        let cache = SeccompCache::default();
        let program = |capability| cache.program(&profile(capability)).unwrap();
        assert_ne!(program("CAP_SYS_ADMIN"), program("CAP_CHOWN"));
        assert_eq!(program("CAP_KILL"), program("CAP_CHOWN"));
        assert_eq!(lock(&cache.0).len(), 2);
    }

    #[test]
    fn refuses_unsupported_settings() {
        let (mut with_flag, mut with_operator) = (profile("CAP_CHOWN"), profile("CAP_CHOWN"));
        with_flag["flags"] = json!(["SECCOMP_FILTER_FLAG_LOG"]);
        with_operator["syscalls"][2]["args"][0]["op"] = json!("SCMP_CMP_NE");
        for profile in [with_flag, with_operator] {
            assert!(SeccompCache::default().program(&profile).is_err());
        }
    }
}
