//! Steps the wall clock of a single process.
//!
//! Time namespaces do not cover the wall clock, and a static binary ignores LD_PRELOAD. But a process reads the time
//! through its vDSO, which is copied on write, as when a debugger patches it. This module patches the vDSO to make the
//! system call and add an offset.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

use anyhow::{Context, Result};
use e2e::{
    host::sh,
    wait::{seconds, wait},
};

/// Whether the patch exists for this architecture.
pub const CAN_STEP: bool = cfg!(target_arch = "x86_64");

/// Offsets the wall clock of a process from now on. A process that has just been spawned may not have called exec yet
/// and has another vDSO, so each attempt locates it again.
pub fn step(pid: u32, seconds_ahead: i32) -> Result<()> {
    wait("moment with no thread in the vDSO", seconds(20), || {
        let _stopped = Stopped::new(pid)?;
        let instruction_pointers = wait("stopped threads", seconds(10), || instruction_pointers(pid))?;
        let Some((start, end)) = vdso(&fs::read_to_string(format!("/proc/{pid}/maps"))?) else { return Ok(None) };
        // No thread may be executing the code that is overwritten.
        if instruction_pointers.iter().any(|pointer| (start..end).contains(pointer)) {
            return Ok(None);
        }
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"))?;
        let mut image = vec![0; usize::try_from(end - start)?];
        memory.read_exact_at(&mut image, start)?;
        let address = start + symbol(&image, b"__vdso_clock_gettime\0").context("the vDSO has no clock_gettime")?;
        Ok(Some(memory.write_all_at(&clock_gettime_code(seconds_ahead), address)?))
    })
}

/// Keeps a process stopped until it is dropped.
struct Stopped(u32);

impl Stopped {
    fn new(pid: u32) -> Result<Stopped> {
        sh(&format!("kill -STOP {pid}"))?;
        Ok(Stopped(pid))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = sh(&format!("kill -CONT {}", self.0));
    }
}

/// Machine code for a `clock_gettime` that makes the system call and adds an offset for CLOCK_REALTIME (ID 0).
fn clock_gettime_code(seconds_ahead: i32) -> Vec<u8> {
    let mut code = vec![
        0xb8, 0xe4, 0, 0, 0, // mov eax, 228 (SYS_clock_gettime)
        0x0f, 0x05, // syscall
        0x85, 0xff, // test edi, edi
        0x75, 0x07, // jne to the end
        0x48, 0x81, 0x06, // add qword [rsi], ..
    ];
    code.extend(seconds_ahead.to_le_bytes());
    code.push(0xc3); // ret
    code
}

/// Finds the vDSO's address range in `/proc/PID/maps`.
fn vdso(maps: &str) -> Option<(u64, u64)> {
    let line = maps.lines().find(|line| line.ends_with("[vdso]"))?;
    let (start, end) = line.split(' ').next()?.split_once('-')?;
    Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
}

/// Returns the instruction pointer of each thread, or `None` while one is still running.
fn instruction_pointers(pid: u32) -> Result<Option<Vec<u64>>> {
    let mut instruction_pointers = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        match fs::read_to_string(thread?.path().join("syscall")) {
            Ok(line) => match line.split_whitespace().last().and_then(|field| field.strip_prefix("0x")) {
                Some(hex) => instruction_pointers.push(u64::from_str_radix(hex, 16)?),
                None => return Ok(None),
            },
            // The thread has exited.
            Err(_) => return Ok(None),
        }
    }
    Ok(Some(instruction_pointers))
}

/// Finds a function's offset in a mapped ELF image.
fn symbol(image: &[u8], name: &[u8]) -> Option<u64> {
    let read_uint = |offset: usize, length: usize| {
        let bytes = image.get(offset..offset + length)?;
        usize::try_from(bytes.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte))).ok()
    };
    // Constants from the kernel's linux/elf.h. The numbers below are field offsets and sizes of `Elf64_Ehdr`,
    // `Elf64_Phdr`, `Elf64_Dyn` and `Elf64_Sym`.
    const PT_DYNAMIC: usize = 2;
    const DT_STRTAB: usize = 5;
    const DT_SYMTAB: usize = 6;
    let headers = read_uint(0x20, 8)?;
    let dynamic =
        (0..read_uint(0x38, 2)?).map(|i| headers + i * 56).find(|offset| read_uint(*offset, 4) == Some(PT_DYNAMIC))?;
    let dynamic = read_uint(dynamic + 8, 8)?;
    let table = |tag: usize| {
        let mut entries =
            (0..).map(|i| dynamic + i * 16).take_while(|offset| read_uint(*offset, 8).is_some_and(|tag| tag != 0));
        read_uint(entries.find(|offset| read_uint(*offset, 8) == Some(tag))? + 8, 8)
    };
    let (strings, symbols) = (table(DT_STRTAB)?, table(DT_SYMTAB)?);
    let mut entries = (1..).map(|i| symbols + i * 24).take_while(|offset| offset + 24 <= image.len());
    let found = entries.find(|offset| {
        read_uint(*offset, 4)
            .and_then(|name_offset| image.get(strings + name_offset..))
            .is_some_and(|symbol_name| symbol_name.starts_with(name))
    })?;
    read_uint(found + 8, 8)?.try_into().ok()
}
