//! Runs `nft`, one process per transaction. Unlike the `nftables` crate's runner, it keeps the error output.
//!
//! The process exits about 10 ms after the commit, because closing the socket waits for the kernel to free deleted
//! objects. Callers batch the changes that arrive meanwhile and never delay a batch.

pub mod batch;
pub mod counters;
pub mod frontend;
pub mod json;
pub mod netlink;
mod scope;
pub mod text;

use std::{
    env,
    fs::{self, File},
    io::{self, PipeReader, Seek, Write},
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::ExitStatusExt,
    },
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use nftables::schema::Nftables;
use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::{
        memfd::{MFdFlags, memfd_create},
        signal::Signal,
    },
};
use tokio::{
    process::{Child, Command},
    time::timeout,
};
use utils::spawn_blocking;

use self::{
    batch::{Batch, Table},
    netlink::AddressFamily,
    scope::Scoped,
};
use crate::error::{Error, Result};

/// Far above the time for the largest table (1 s for 100,000 elements).
const NFT_TIMEOUT: Duration = Duration::from_secs(30);

/// Not in the `PATH` under cron or after a plain `su`.
const SBIN_DIRS: [&str; 3] = ["/usr/sbin", "/sbin", "/usr/local/sbin"];

/// nft's errors repeat the whole failing command, so they are truncated.
const MAX_ERROR_CHARS: usize = 400;

/// Explains `EMSGSIZE`. With the kernel's default, a transaction holds about 3,000 elements.
const BUFFER_TOO_SMALL: &str = "they exceed the netlink buffer, which nft cannot enlarge in a user namespace: run \
                                `sysctl net.core.wmem_default=4194304` on the host";

/// Applies the batches atomically. If nft crashes on another program's table, each batch is its own transaction.
pub async fn apply(changes: &[(Table<'_>, Batch)]) -> Result<()> {
    if let Some(result) = try_unscoped(apply_together(changes)).await {
        return result;
    }
    for (table, batch) in changes {
        Script::of(text::encode(*table, batch).as_bytes())?.apply_scoped().await?;
    }
    Ok(())
}

/// Applies the batches in one transaction, as JSON if possible and otherwise as text.
async fn apply_together(changes: &[(Table<'_>, Batch)]) -> Result<()> {
    match json::encode(changes) {
        Some(transaction) => apply_json(&transaction).await,
        None => {
            let text: String = changes.iter().map(|(table, batch)| text::encode(*table, batch)).collect();
            Script::of(text.as_bytes())?.apply_unscoped().await
        }
    }
}

/// Applies a JSON transaction atomically.
pub async fn apply_json(transaction: &Nftables<'_>) -> Result<()> {
    let bytes = serde_json::to_vec(transaction).map_err(|e| Error::NftEncode { source: e.into() })?;
    run(&["-j", "-f", "-"], Script::of(&bytes)?.input()?).await.map(drop)
}

/// Applies a script atomically.
pub async fn apply_text(script: &str) -> Result<()> {
    Script::of(script.as_bytes())?.apply().await
}

/// Input for nft, in a memfd. If nft read while it is written, it would apply a part after this process died.
pub struct Script(File);

impl Script {
    pub fn of(initial: &[u8]) -> Result<Script> {
        let file = memfd_create("nft", MFdFlags::MFD_CLOEXEC).map_err(|errno| Error::nft_start(errno.into()))?;
        let mut script = Script(file.into());
        script.add(initial)?;
        Ok(script)
    }

    pub fn add(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.write_all(bytes).map_err(Error::nft_start)
    }

    /// Applies the script atomically.
    pub async fn apply(self) -> Result<()> {
        match try_unscoped(self.apply_unscoped()).await {
            Some(result) => result,
            None => self.apply_scoped().await,
        }
    }

    /// Runs nft on the script as it is. nft then loads the sets of all tables, including those of other programs.
    async fn apply_unscoped(&self) -> Result<()> {
        run(&["-f", "-"], self.input()?).await.map(drop)
    }

    /// Applies the script so that nft loads no table of another program (see `scope`).
    async fn apply_scoped(mut self) -> Result<()> {
        let text = io::read_to_string(self.rewound()?).map_err(Error::nft_start)?;
        match scope::plan(&text) {
            Scoped::Append(command) => {
                self.add(command.as_bytes())?;
                run(&["--terse", "-f", "-"], self.input()?).await.map(drop)
            }
            Scoped::Delete(tables) => {
                for (family, name) in tables {
                    delete_table(family, name).await?;
                }
                Ok(())
            }
        }
    }

    /// Returns the script as a program's standard input.
    pub(crate) fn input(&self) -> Result<Stdio> {
        // When nft enters its own domain, SELinux replaces a memfd with /dev/null, and nft succeeds with no rules.
        if fs::read("/sys/fs/selinux/enforce").is_ok_and(|mode| mode == b"1") {
            let advice =
                |error| io::Error::other(format!("fill a pipe with the rules; raise fs.pipe-max-size: {error}"));
            return filled_pipe(self.rewound()?).map(Stdio::from).map_err(advice).map_err(Error::nft_start);
        }
        self.rewound().map(Stdio::from)
    }

    /// Returns the file at its start. It shares its position with this script.
    fn rewound(&self) -> Result<File> {
        let mut file = self.0.try_clone().map_err(Error::nft_start)?;
        file.rewind().map_err(Error::nft_start)?;
        Ok(file)
    }
}

/// Returns a pipe that already holds the whole file. Above 1 MiB, that needs `CAP_SYS_RESOURCE`.
fn filled_pipe(file: File) -> io::Result<PipeReader> {
    let (reader, mut writer) = io::pipe()?;
    let text = io::read_to_string(file)?;
    fcntl(&writer, FcntlArg::F_SETPIPE_SZ(text.len().try_into().map_err(io::Error::other)?))?;
    writer.write_all(text.as_bytes())?;
    Ok(reader)
}

/// Runs a transaction that lets nft load all tables. Returns `None` if nft crashes, or has crashed before, on another
/// program's table (see `scope`). It does so before it changes anything, so the caller can try again.
async fn try_unscoped(transaction: impl Future<Output = Result<()>>) -> Option<Result<()>> {
    /// The inode of the network namespace in which nft has crashed, or 0. This avoids a core dump per change.
    static CRASHED_IN: AtomicU64 = AtomicU64::new(0);
    let namespace = || fs::metadata("/proc/thread-self/ns/net").map_or(0, |namespace| namespace.ino());
    let crashed_in = CRASHED_IN.load(Ordering::Relaxed);
    if crashed_in != 0 && crashed_in == namespace() {
        return None;
    }
    match transaction.await {
        Err(error @ Error::NftSignal { signal: Signal::SIGSEGV | Signal::SIGABRT }) => {
            tracing::warn!(%error, "nft may be too old for another program's table; reading one table per run");
            CRASHED_IN.store(namespace(), Ordering::Relaxed);
            None
        }
        result => Some(result),
    }
}

/// Deletes a table, if it exists.
pub async fn delete_table(family: AddressFamily, name: &str) -> Result<()> {
    let table = name.to_owned();
    let deleted = spawn_blocking(move || netlink::delete_table(family, table)).await;
    let deleted = deleted.map_err(|_| Error::Thread { task: "deletes an nftables table" })?;
    deleted.map_err(Error::system("delete the nftables table", name))
}

/// Lists the tables, as `ip minik8s-1f2e3d4c`, without reading any rules.
pub async fn tables() -> Result<Vec<String>> {
    // Use `list chains`, because for `list tables` nft 1.0.6 reads all elements of all sets, which takes seconds with
    // 10,000 Services.
    Ok(tables_in(&chains().await?))
}

/// Extracts the table names from nft's output.
pub fn tables_in(list: &str) -> Vec<String> {
    let tables = list.lines().filter_map(|line| line.strip_prefix("table "));
    tables.map(|table| table.trim_end_matches(" {").to_owned()).collect()
}

/// Lists all tables and chains, without rules.
pub async fn chains() -> Result<String> {
    let chains = run(&["list", "chains"], Stdio::null()).await?;
    Ok(String::from_utf8_lossy(&chains).into_owned())
}

/// Lists a table with its elements. Unlike `list sets`, this loads no other table.
pub async fn list_table(table: Table<'_>) -> Result<String> {
    let name = table.to_string();
    let args: Vec<&str> = ["list", "table"].into_iter().chain(name.split(' ')).collect();
    Ok(String::from_utf8_lossy(&run(&args, Stdio::null()).await?).into_owned())
}

/// Lists the rules and handles of a chain named like `ip filter FORWARD`.
pub async fn list_chain(chain: &str) -> Result<String> {
    let args: Vec<&str> = ["-a", "list", "chain"].into_iter().chain(chain.split(' ')).collect();
    Ok(String::from_utf8_lossy(&run(&args, Stdio::null()).await?).into_owned())
}

/// Returns the path of `nft`.
pub fn program() -> Option<PathBuf> {
    find_executable(program_dirs().into_iter(), "nft")
}

/// Returns the executable search path.
pub(crate) fn program_dirs() -> Vec<PathBuf> {
    env::var_os("PATH").iter().flat_map(env::split_paths).chain(SBIN_DIRS.map(PathBuf::from)).collect()
}

pub(crate) fn find_executable(mut dirs: impl Iterator<Item = PathBuf>, program: &str) -> Option<PathBuf> {
    dirs.find_map(|dir| {
        let file = dir.join(program);
        let is_program = file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
        is_program.then_some(file)
    })
}

async fn run(arguments: &[&str], input: Stdio) -> Result<Vec<u8>> {
    let mut nft = Command::new(program().unwrap_or_else(|| "nft".into()));
    nft.args(arguments).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let run = nft.spawn().inspect(reset_oom_score).map_err(Error::nft_start)?.wait_with_output();
    let output = timeout(NFT_TIMEOUT, run).await.map_err(|_| Error::NftTimeout { seconds: NFT_TIMEOUT.as_secs() })?;
    let output = output.map_err(Error::nft_start)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(failure(output.status, &output.stderr))
}

fn failure(status: ExitStatus, stderr: &[u8]) -> Error {
    match status.signal().and_then(|number| Signal::try_from(number).ok()) {
        Some(signal) => Error::NftSignal { signal },
        None if stderr.is_empty() => Error::Nft { message: status.to_string() },
        None if stderr.trim_ascii_end().ends_with(b"Message too long") => {
            Error::Nft { message: BUFFER_TOO_SMALL.to_owned() }
        }
        None => Error::Nft { message: summarize_error(&String::from_utf8_lossy(stderr)) },
    }
}

/// Resets the OOM score adjustment that a child inherits from the agent.
pub(crate) fn reset_oom_score(child: &Child) {
    if let Some(pid) = child.id() {
        // The child may have exited, and a host may refuse a score below the agent's.
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "0");
    }
}

/// Truncates error output and joins its lines into one.
pub(crate) fn summarize_error(text: &str) -> String {
    let short: String = text.trim().chars().take(MAX_ERROR_CHARS).collect();
    short.lines().map(str::trim).collect::<Vec<_>>().join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_holds_a_script_before_anything_reads_it() {
        for length in [0, 4096, 300_000] {
            let text = "a".repeat(length);
            let file = Script::of(text.as_bytes()).and_then(|script| script.rewound()).expect("a script");
            assert!(io::read_to_string(filled_pipe(file).expect("a pipe")).expect("text") == text, "{length}");
        }
    }

    #[test]
    fn finds_only_executable_files() {
        let root = env::temp_dir().join(format!("minik8s-nft-{}", std::process::id()));
        let [missing, not_executable, executable] = ["none", "text", "good"].map(|name| root.join(name));
        for (dir, mode) in [(&not_executable, 0o644), (&executable, 0o755)] {
            fs::create_dir_all(dir).expect("made");
            fs::write(dir.join("nft"), "").expect("written");
            fs::set_permissions(dir.join("nft"), PermissionsExt::from_mode(mode)).expect("set");
        }
        assert_eq!(find_executable([missing.clone(), not_executable.clone()].into_iter(), "nft"), None);
        assert_eq!(
            find_executable([missing, not_executable, executable.clone()].into_iter(), "nft"),
            Some(executable.join("nft"))
        );
        fs::remove_dir_all(root).expect("removed");
    }

    #[test]
    fn failure_names_signal_or_exit_status() {
        for (wait_status, stderr, expected) in [
            (11, "", "nft was killed by SIGSEGV"),
            (9, "partial", "nft was killed by SIGKILL"),
            (1 << 8, "Error: no table\n", "nft rejected the rules: Error: no table"),
            (3 << 8, "", "nft rejected the rules: exit status: 3"),
        ] {
            assert_eq!(failure(ExitStatus::from_raw(wait_status), stderr.as_bytes()).to_string(), expected);
        }
    }

    #[test]
    fn error_output_is_truncated_to_one_line() {
        assert_eq!(summarize_error("  a: Error: b\n   ^^^ \n"), "a: Error: b | ^^^");
        assert_eq!(summarize_error(&"x".repeat(10_000)).len(), MAX_ERROR_CHARS);
    }
}
