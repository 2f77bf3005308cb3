//! What earlier releases stored and accepted, recorded in `e2e/testdata/releases/RELEASE/`.
//!
//! `e2e/scenarios/compat` records a release and `e2e/tests/compat` checks the current binary against the records. The
//! keys and tokens in them belong to throwaway test clusters.

pub mod cli;
pub mod history;
pub mod objects;
pub mod shell;
pub mod volume;

/// For releases that are named by their version: the commit that `e2e/scenarios/compat/build.sh` builds.
pub const COMMIT: &str = "commit.txt";
/// The data directory of a server that was killed.
pub const DATA_DIR_ARCHIVE: &str = "data-dir.tar.gz";
/// A snapshot of that server, in clear.
pub const SNAPSHOT: &str = "snapshot.gz";
/// The same snapshot, encrypted with the passphrase in [`PASSPHRASE_FILE`].
pub const ENCRYPTED_SNAPSHOT: &str = "snapshot.encrypted";
pub const PASSPHRASE_FILE: &str = "passphrase.txt";
/// Every object that the server returned: an [`objects::Objects`].
pub const OBJECTS: &str = "objects.json.gz";

/// One line per command and per flag: see [`cli::Entry`]. Only the newest release has this file and the next two.
pub const COMMAND_LINE: &str = "cli.jsonl";
/// The JSON responses of the routes below `/minik8s/v1`, by `METHOD PATH response`, with a placeholder for each secret.
pub const MESSAGES: &str = "messages.json";
/// The requests to those routes, by `METHOD PATH request`. They are transcribed from the release's source.
pub const REQUESTS: &str = "requests.json";

/// For releases with `minik8s backup`. It holds the directory `backup`, with:
///
/// - `repository`: two backups of the server in [`DATA_DIR_ARCHIVE`] and a [`volume`], under [`PASSPHRASE_FILE`]
/// - `ls.json`: the output of `backup ls -o json`
/// - `objects.json`, `files.txt`: the [`objects::Objects`] and the [`volume::list_files`] of the later backup
pub const BACKUP_ARCHIVE: &str = "backup.tar.gz";

/// For releases with `minik8s certificate`. It holds `m`, the data directory of a server that was killed after a CA
/// rotation and a revocation, and the directory `credentials`, with:
///
/// - `old/ca.crt`, `old/token`, `old/server-token`: the server's files before the rotation
/// - `new/ca.crt`, `new/token`, `new/server-token`: the same afterwards
/// - `old/user.pem`, `new/user.pem`, `new/revoked.pem`: administrators' certificates and keys, which do not expire
pub const ROTATED_CA_ARCHIVE: &str = "rotated-ca.tar.gz";

/// For releases with `minik8s install`: the files that it wrote below `/etc` for a server, by their full paths.
pub const INSTALLATION_ARCHIVE: &str = "installation.tar.gz";

/// For releases with `minik8s history`. It holds a server's data directory `m`, a node's `a/agent/history` and
/// `a/agent/secret`, and their [`history::query`] as `responses.json`.
pub const HISTORY_ARCHIVE: &str = "history.tar.gz";

/// For releases with `minik8s upgrade`. It holds `m`, a server's data directory as the new binary of its second upgrade
/// found it, and `status.json`, the upgrade's status after that trial had failed.
pub const TRIAL_ARCHIVE: &str = "trial.tar.gz";
