//! A network namespace that a bind mount keeps alive, so that it outlives the process that created it.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
    thread,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

use crate::error::{Error, Result};

const CURRENT: &str = "/proc/thread-self/ns/net";

#[derive(Clone, Debug)]
pub struct Netns {
    pub(super) file: Arc<File>,
}

impl Netns {
    /// Opens the namespace that is mounted at `path`. Creates one if there is none, as after a reboot.
    pub fn ensure(path: &Path) -> Result<Netns> {
        if !Netns::exists(path) {
            let create = || {
                File::create(path)?;
                unshare(CloneFlags::CLONE_NEWNET)?;
                Ok(mount(Some(CURRENT), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
            };
            on_new_thread(create).map_err(Error::file("create the network namespace", path))?;
        }
        Ok(Netns { file: Arc::new(File::open(path).map_err(Error::file("open", path))?) })
    }

    pub fn exists(path: &Path) -> bool {
        // All namespace files are on one file system, nsfs.
        matches!((fs::metadata(path), fs::metadata(CURRENT)), (Ok(a), Ok(b)) if a.dev() == b.dev())
    }

    /// Unmounts the namespace. The kernel deletes it when its last process and socket are gone.
    pub fn remove(path: &Path) -> Result<()> {
        umount2(path, MntFlags::MNT_DETACH).map_err(|errno| Error::file("unmount", path)(errno.into()))?;
        fs::remove_file(path).map_err(Error::file("remove", path))
    }

    /// Moves the calling thread into the namespace. Async-signal-safe.
    pub fn enter(&self) -> io::Result<()> {
        Ok(setns(&*self.file, CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs `work` in the namespace and blocks until it ends. Sockets that it opens stay in the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_new_thread(|| self.enter().and_then(|()| work()))
    }
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("worker-netns".into()).spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("the thread panicked"))?
    })
}
