//! Compiles the default seccomp profile to BPF once per variant, which libcontainer would do for every process.

use std::{
    collections::HashMap,
    error::Error,
    fs::File,
    io::{self, Read, Seek},
};

use libseccomp::{ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use nix::sys::memfd::{MFdFlags, memfd_create};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

/// Capabilities select among thousands of variants, of which a node sees a few. An entry takes about 20 kB.
const MAX_ENTRIES: usize = 16;
/// libseccomp's optimization level that finds a call by binary search. The kernel evaluates a new filter for every
/// call number, which takes milliseconds with a linear search.
const BINARY_TREE: u32 = 2;

/// BPF programs by the JSON of their profiles.
#[derive(Default)]
pub struct SeccompCache(Mutex<HashMap<String, Vec<u8>>>);

impl SeccompCache {
    /// Returns the program for a default profile that is adapted to libcontainer.
    pub fn program(&self, profile: &Value) -> io::Result<Vec<u8>> {
        let json = serde_json::to_string(profile)?;
        // Held while compiling, so that a burst of pods compiles once.
        let mut programs = self.0.lock();
        if let Some(program) = programs.get(&json) {
            return Ok(program.clone());
        }
        let program = compile(serde_json::from_str(&json)?, BINARY_TREE).map_err(io::Error::other)?;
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

fn compile(profile: Profile, optimization: u32) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
    let mut filter = ScmpFilterContext::new(ScmpAction::from_str(&profile.default_action, profile.default_errno_ret)?)?;
    filter.set_ctl_optimize(optimization)?;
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
    use nix::libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET};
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
        assert_eq!(cache.0.lock().len(), 2);
    }

    /// Runs a program on a `seccomp_data`, and returns its action.
    fn evaluate(program: &[u8], data: [u32; 6]) -> u32 {
        let (mut next, mut accumulator) = (0, 0);
        loop {
            let [code_0, code_1, if_true, if_false, operand @ ..] = program.as_chunks::<8>().0[next];
            let operand = u32::from_ne_bytes(operand);
            let jump = |condition| usize::from(if condition { if_true } else { if_false });
            next += 1;
            match u32::from(u16::from_ne_bytes([code_0, code_1])) {
                code if code == BPF_LD | BPF_ABS => accumulator = data[operand as usize / 4],
                code if code == BPF_ALU | BPF_AND => accumulator &= operand,
                code if code == BPF_JMP | BPF_JEQ => next += jump(accumulator == operand),
                code if code == BPF_JMP | BPF_JGT => next += jump(accumulator > operand),
                code if code == BPF_JMP | BPF_JGE => next += jump(accumulator >= operand),
                BPF_JMP => next += operand as usize,
                BPF_RET => return operand,
                code => panic!("unknown instruction {code:#x}"),
            }
        }
    }

    #[test]
    fn binary_tree_decides_like_linear_search() {
        const LINEAR: u32 = 1;
        // AUDIT_ARCH_X86_64, I386, AARCH64 and ARM.
        const ARCHITECTURES: [u32; 4] = [0xC000_003E, 0x4000_0003, 0xC000_00B7, 0x4000_0028];
        for capability in ["CAP_CHOWN", "CAP_SYS_CHROOT", "CAP_SYS_ADMIN"] {
            let [linear, tree] = [LINEAR, BINARY_TREE]
                .map(|level| compile(serde_json::from_value(profile(capability)).unwrap(), level).unwrap());
            // The high numbers are ARM's private calls, an x32 call, and a call that a tracer has cancelled.
            for number in (0..512).chain(0xF_0000..0xF_0008).chain([0x4000_0001, u32::MAX]) {
                for architecture in ARCHITECTURES {
                    for argument in [0, 1, 8, 38, 39, 40, 48, 0x1000_0000, u32::MAX] {
                        let data = [number, architecture, 0, 0, argument, 0];
                        assert_eq!(evaluate(&tree, data), evaluate(&linear, data), "{capability} {data:x?}");
                    }
                }
            }
        }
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
