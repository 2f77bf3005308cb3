//! Starts a program with a shifted wall clock, on x86-64.
//!
//! Time namespaces do not cover the wall clock, and a static binary ignores `LD_PRELOAD`. So the child is stopped
//! before its first instruction, and the symbol `clock_gettime` of its own vDSO is pointed at a replacement.

use std::{
    fs::{self, File},
    os::unix::{fs::FileExt, process::CommandExt},
    process::Command,
    ptr,
};

use anyhow::{Context, Result, ensure};
use e2e::host::Running;
use nix::{
    errno::Errno,
    libc::{self, c_void},
    sys::wait::waitpid,
    unistd::Pid,
};

pub const IS_SUPPORTED: bool = cfg!(target_arch = "x86_64");

// Sizes, field offsets and values of 64-bit ELF files, from elf(5).
const E_SHOFF: usize = 40;
const E_SHNUM: usize = 60;
const SECTION_HEADER_BYTES: usize = 64;
const SH_TYPE: usize = 4;
const SH_OFFSET: usize = 24;
const SH_SIZE: usize = 32;
const SH_LINK: usize = 40;
const SHT_DYNSYM: usize = 11;
const SYMBOL_BYTES: usize = 24;
const ST_VALUE: usize = 8;

/// The programs that the child runs in turn have the real time.
pub fn spawn_shifted(command: &mut Command, seconds: i32) -> Result<Running> {
    const NULL: *mut c_void = ptr::null_mut();
    // SAFETY: the closure makes one system call, which ignores its pointers, and does not allocate.
    unsafe { command.pre_exec(|| Ok(Errno::result(libc::ptrace(libc::PTRACE_TRACEME, 0, NULL, NULL)).map(drop)?)) };
    let child = Running(command.spawn()?);
    let pid = Pid::from_raw(child.0.id() as i32);
    waitpid(pid, None)?;
    patch_vdso(pid, seconds).context("shift the clock")?;
    // SAFETY: this request dereferences neither pointer.
    Errno::result(unsafe { libc::ptrace(libc::PTRACE_DETACH, pid.as_raw(), NULL, NULL) })?;
    Ok(child)
}

fn patch_vdso(pid: Pid, seconds: i32) -> Result<()> {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let mapping = maps.lines().find(|line| line.ends_with("[vdso]")).context("the process has no vDSO")?;
    let fields: Vec<&str> = mapping.split(['-', ' ']).collect();
    let start = u64::from_str_radix(fields[0], 16)?;
    let end = u64::from_str_radix(fields[1], 16)?;
    let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
    let mut image = vec![0; (end - start) as usize];
    memory.read_exact_at(&mut image, start)?;

    let code = shifted_clock_gettime(seconds);
    let padding = image.len() - code.len();
    ensure!(image[padding..].iter().all(|byte| *byte == 0), "the vDSO has no room for the replacement");
    let symbol = find_symbol(&image, b"__vdso_clock_gettime\0").context("the vDSO has no clock_gettime")?;
    memory.write_all_at(&code, start + padding as u64)?;
    Ok(memory.write_all_at(&padding.to_le_bytes(), start + (symbol + ST_VALUE) as u64)?)
}

/// The machine code of a function with the clock's ID in `edi`, and the address of a `timespec` in `rsi`.
fn shifted_clock_gettime(seconds: i32) -> Vec<u8> {
    let mut code = vec![0xb8]; // mov eax, SYS_clock_gettime
    code.extend((libc::SYS_clock_gettime as u32).to_le_bytes());
    code.extend([0x0f, 0x05]); // syscall
    for clock in [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE] {
        code.extend([0x83, 0xff, clock as u8]); // cmp edi, clock
        code.extend([0x75, 7]); // jne past the next instruction
        code.extend([0x48, 0x81, 0x06]); // add qword [rsi], seconds
        code.extend(seconds.to_le_bytes());
    }
    code.push(0xc3); // ret
    code
}

/// Returns the offset of an entry of the dynamic symbol table.
fn find_symbol(image: &[u8], name: &[u8]) -> Option<usize> {
    let number = |offset: usize, bytes: usize| {
        image[offset..offset + bytes].iter().rev().fold(0, |high, byte| (high << 8) | usize::from(*byte))
    };
    let section = |index: usize| number(E_SHOFF, 8) + index * SECTION_HEADER_BYTES;
    let table = (0..number(E_SHNUM, 2)).map(section).find(|header| number(header + SH_TYPE, 4) == SHT_DYNSYM)?;
    let names = number(section(number(table + SH_LINK, 4)) + SH_OFFSET, 8);
    let first = number(table + SH_OFFSET, 8);
    let mut symbols = (first..first + number(table + SH_SIZE, 8)).step_by(SYMBOL_BYTES);
    symbols.find(|symbol| image[names + number(*symbol, 4)..].starts_with(name))
}

#[test]
#[cfg(target_arch = "x86_64")]
fn child_sees_the_shifted_time() -> Result<()> {
    use std::{io, process::Stdio, time::UNIX_EPOCH};

    const SHIFT: i32 = 1_000_000;
    let before = UNIX_EPOCH.elapsed()?.as_secs();
    let mut child = spawn_shifted(Command::new("date").arg("+%s").stdout(Stdio::piped()), SHIFT)?;
    let printed: u64 = io::read_to_string(child.0.stdout.take().context("the output")?)?.trim().parse()?;
    ensure!((before..=UNIX_EPOCH.elapsed()?.as_secs()).contains(&(printed - SHIFT as u64)));
    Ok(())
}
