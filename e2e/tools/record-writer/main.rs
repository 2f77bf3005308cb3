//! Runs in the pods of the random operator. Writes records to `/data` by buffered I/O, mmap and `O_DIRECT`, and appends
//! each to `/acknowledged/journal` once it is synced.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    ptr, thread,
    time::{Duration, Instant},
};

use nix::libc;

const PAGE_BYTES: usize = 4096;
/// Several, so that one is likely to be overwriting its page during a copy.
const DIRECT_WRITERS: usize = 3;
/// Keeps the files of an hour few enough to back up.
const PAUSE: Duration = Duration::from_secs(5);
/// A slower write is followed by no pause, so that one is always in flight on a throttled disk.
const SLOW_WRITE: Duration = Duration::from_millis(300);

#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

fn main() {
    thread::spawn(|| repeat(write_mapped));
    for _ in 0..DIRECT_WRITERS {
        thread::spawn(|| repeat(write_direct));
    }
    repeat(|id| append("/data/journal", id)?.sync_all());
}

fn repeat(write: fn(&str) -> io::Result<()>) {
    loop {
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid").expect("/proc is mounted");
        let started = Instant::now();
        if let Err(error) = write(id.trim()).and_then(|()| append("/acknowledged/journal", id.trim())) {
            eprintln!("{error}");
        }
        if started.elapsed() < SLOW_WRITE {
            thread::park_timeout(PAUSE);
        }
    }
}

fn append(path: &str, id: &str) -> io::Result<File> {
    let mut file = File::options().append(true).create(true).open(path)?;
    // A failed write may have left part of a line.
    file.write_all(format!("\n{id}\n").as_bytes())?;
    Ok(file)
}

fn write_direct(id: &str) -> io::Result<()> {
    let file = create_page(id, libc::O_DIRECT)?;
    let mut page = Page([0; PAGE_BYTES]);
    // Readers wait for a write that allocates blocks, but not for one that overwrites them.
    file.write_all_at(&page.0, 0)?;
    page.0[..id.len()].copy_from_slice(id.as_bytes());
    file.write_all_at(&page.0, 0)?;
    file.sync_all()
}

fn write_mapped(id: &str) -> io::Result<()> {
    let file = create_page(id, 0)?;
    // SAFETY: the mapping is new, is as long as the file, and is longer than an ID.
    unsafe {
        let page = libc::mmap(ptr::null_mut(), PAGE_BYTES, libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if page == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        ptr::copy_nonoverlapping(id.as_ptr(), page.cast(), id.len());
        libc::munmap(page, PAGE_BYTES);
    }
    file.sync_all()
}

/// Each record is the last write to its file, so that no later one can repair a stale copy.
fn create_page(id: &str, flags: i32) -> io::Result<File> {
    fs::create_dir_all("/data/pages")?;
    let path = format!("/data/pages/{id}");
    let file = File::options().read(true).write(true).create_new(true).custom_flags(flags).open(path)?;
    file.set_len(PAGE_BYTES as u64)?;
    Ok(file)
}
