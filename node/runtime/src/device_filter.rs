//! The eBPF device filter for cgroup v2. On v1, libcontainer fills the devices controller's allowlist instead.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;

use super::cdi_edits::ResolvedDevice;

/// How device access is restricted for unprivileged containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceGuard {
    /// The cgroup v1 allowlist.
    Allowlist,
    /// An eBPF program on the container's cgroup.
    Filter,
    /// A rootless node: the kernel allows no new device nodes, and only those devices that the user may open.
    UserNamespace,
    /// Unavailable: containers lose `CAP_MKNOD`, and images and volumes are mounted `nodev`.
    Unavailable,
}

/// Character devices that every container has, by major and minor number; without a minor, all of them.
const DEFAULT_DEVICES: [(u32, Option<u32>); 9] = [
    (1, Some(3)),    // null
    (1, Some(5)),    // zero
    (1, Some(7)),    // full
    (1, Some(8)),    // random
    (1, Some(9)),    // urandom
    (5, Some(0)),    // tty
    (5, Some(2)),    // ptmx
    (10, Some(200)), // net/tun, for VPNs; creating an interface needs CAP_NET_ADMIN
    (136, None),     // pts/*
];

const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: u32 = 6;
/// Runs in addition to programs on parent cgroups; the strictest wins.
const BPF_F_ALLOW_MULTI: u32 = 2;

/// Encodes one instruction. `registers` has the source in its high nibble and the destination in its low one: 0x12 is
/// from r1 to r2. `jump` is the number of instructions to skip, or the byte offset of a load.
fn instruction(code: u8, registers: u8, jump: i16, constant: u32) -> u64 {
    let bytes = [code, registers];
    u64::from(u16::from_ne_bytes(bytes)) | u64::from(jump as u16) << 16 | u64::from(constant) << 32
}

/// Builds the program. It receives (access << 16 | type, major, minor) and returns 1 to allow. `assigned` are the
/// container's devices.
///
/// mknod is always allowed, since package installs create nodes; `CAP_MKNOD` governs that.
fn program(assigned: &[ResolvedDevice]) -> Vec<u64> {
    const LOAD: u8 = 0x61; // dst = *(u32 *)(src + offset)
    const SHIFT_RIGHT: u8 = 0x74;
    const AND: u8 = 0x54;
    const COPY: u8 = 0xbf;
    const JUMP_IF: u8 = 0x15;
    const JUMP_IF_NOT: u8 = 0x55;
    const SET: u8 = 0xb7;
    const EXIT: u8 = 0x95;
    const BLOCK: u32 = 1;
    const CHARACTER: u32 = 2;
    const MKNOD: u32 = 1;
    const READ: u32 = 2;
    const WRITE: u32 = 4;
    let allow = [instruction(SET, 0, 0, 1), instruction(EXIT, 0, 0, 0)];
    let mut out = vec![
        instruction(LOAD, 0x12, 0, 0),      // r2 = access and type
        instruction(LOAD, 0x14, 4, 0),      // r4 = major
        instruction(LOAD, 0x15, 8, 0),      // r5 = minor
        instruction(COPY, 0x23, 0, 0),      // r3 = r2
        instruction(SHIFT_RIGHT, 3, 0, 16), // r3 = access
        instruction(AND, 2, 0, 0xffff),     // r2 = type
        instruction(JUMP_IF_NOT, 3, 2, MKNOD),
    ];
    out.extend(allow);
    for node in assigned {
        let bits = [('m', MKNOD), ('r', READ), ('w', WRITE)];
        let allowed: u32 = bits.iter().filter(|(letter, _)| node.access.contains(*letter)).map(|(_, bit)| bit).sum();
        out.extend([
            // Skip to the next device unless type, major and minor match and no other access is requested.
            instruction(JUMP_IF_NOT, 2, 7, if node.kind == 'b' { BLOCK } else { CHARACTER }),
            instruction(JUMP_IF_NOT, 4, 6, node.major as u32),
            instruction(JUMP_IF_NOT, 5, 5, node.minor as u32),
            instruction(COPY, 0x30, 0, 0), // r0 = r3
            instruction(AND, 0, 0, (MKNOD | READ | WRITE) & !allowed),
            instruction(JUMP_IF_NOT, 0, 2, 0),
        ]);
        out.extend(allow);
    }
    // Deny anything but character devices; the jump skips the deny.
    out.push(instruction(JUMP_IF, 2, 2, CHARACTER));
    out.extend([instruction(SET, 0, 0, 0), instruction(EXIT, 0, 0, 0)]);
    for (major, minor) in DEFAULT_DEVICES {
        out.push(instruction(JUMP_IF_NOT, 4, if minor.is_some() { 3 } else { 2 }, major));
        out.extend(minor.map(|minor| instruction(JUMP_IF_NOT, 5, 2, minor)));
        out.extend(allow);
    }
    out.extend([instruction(SET, 0, 0, 0), instruction(EXIT, 0, 0, 0)]);
    out
}

/// `union bpf_attr` as BPF_PROG_LOAD reads it; omitted fields are zero.
#[repr(C)]
#[derive(Default)]
struct ProgLoadAttr {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
}

#[repr(C)]
#[derive(Default)]
struct ProgAttachAttr {
    cgroup: u32,
    program: u32,
    kind: u32,
    flags: u32,
}

fn bpf<T>(command: libc::c_int, attributes: &T) -> io::Result<i32> {
    // SAFETY: the kernel reads `size_of::<T>()` bytes, and the memory that they point to outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>()) };
    Ok(Errno::result(result)? as i32)
}

fn load(assigned: &[ResolvedDevice]) -> io::Result<OwnedFd> {
    let program = program(assigned);
    let load = ProgLoadAttr {
        kind: BPF_PROG_TYPE_CGROUP_DEVICE,
        count: program.len() as u32,
        instructions: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        ..ProgLoadAttr::default()
    };
    let fd = bpf(BPF_PROG_LOAD, &load)?;
    // SAFETY: the kernel has just returned this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Checks that the kernel accepts device programs.
pub fn can_filter() -> io::Result<()> {
    load(&[]).map(drop)
}

/// Attaches the program to a v2 cgroup, for the cgroup's lifetime.
pub fn attach_filter(cgroup: &Path, assigned: &[ResolvedDevice]) -> io::Result<()> {
    let (program, cgroup) = (load(assigned)?, fs::File::open(cgroup)?);
    let attach = ProgAttachAttr {
        cgroup: cgroup.as_raw_fd() as u32,
        program: program.as_raw_fd() as u32,
        kind: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
    };
    bpf(BPF_PROG_ATTACH, &attach).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned_devices() -> [ResolvedDevice; 2] {
        let node = |kind, major, minor, access: &str| ResolvedDevice {
            path: "/dev/x".into(),
            kind,
            major,
            minor,
            mode: 0o666,
            owner: (0, 0),
            access: access.to_owned(),
        };
        [node('c', 195, 0, "rw"), node('b', 7, 1, "r")]
    }

    #[test]
    fn kernel_accepts_program_with_assigned_devices() {
        assert_eq!(
            load(&assigned_devices()).map(drop).map_err(|error| error.kind()),
            can_filter().map_err(|error| error.kind())
        );
    }

    /// Interprets the program.
    fn evaluate(access: u32, kind: u32, major: u32, minor: u32) -> u32 {
        let program = program(&assigned_devices());
        let mut regs = [0u32; 6];
        let mut pc = 0;
        loop {
            let word = program[pc];
            let (code, registers) = (word as u8, (word >> 8) as u8);
            let (to, from) = ((registers & 15) as usize, (registers >> 4) as usize);
            let (jump, constant) = ((word >> 16) as u16 as i16, (word >> 32) as u32);
            pc += 1;
            // The opcodes are the constants in `program`.
            let skip = match code {
                0x61 => {
                    regs[to] = [access << 16 | kind, major, minor][jump as usize / 4];
                    false
                }
                0x74 => {
                    regs[to] >>= constant;
                    false
                }
                0x54 => {
                    regs[to] &= constant;
                    false
                }
                0xbf => {
                    regs[to] = regs[from];
                    false
                }
                0xb7 => {
                    regs[to] = constant;
                    false
                }
                0x15 => regs[to] == constant,
                0x55 => regs[to] != constant,
                0x95 => return regs[0],
                other => panic!("instruction {other:#x}"),
            };
            if skip {
                pc += jump as usize;
            }
        }
    }

    #[test]
    fn allows_only_default_and_assigned_devices() {
        let (mknod, read, write, block, character) = (1, 2, 4, 1, 2);
        // ((access, type, major, minor), 1 if allowed). Assigned are c 195:0 (rw) and b 7:1 (r).
        let table = [
            ((read, character, 1, 3), 1),
            ((read | write, character, 1, 9), 1),
            ((write, character, 136, 77), 1),
            ((write, character, 5, 2), 1),
            ((read, character, 1, 1), 0),
            ((read, character, 1, 11), 0),
            ((read | write, character, 10, 200), 1),
            ((read, character, 10, 229), 0),
            ((read, block, 1, 3), 0),
            ((read, block, 7, 0), 0),
            ((read | write, character, 195, 0), 1),
            ((read, character, 195, 1), 0),
            ((read, block, 195, 0), 0),
            ((read, block, 7, 1), 1),
            ((read | write, block, 7, 1), 0),
            ((mknod, block, 8, 0), 1),
            ((mknod | read, block, 8, 0), 0),
        ];
        for ((access, kind, major, minor), expected) in table {
            assert_eq!(evaluate(access, kind, major, minor), expected, "{access} {kind} {major}:{minor}");
        }
    }
}
