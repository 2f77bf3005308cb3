//! The flags of `minik8s undelete`.

use clap::{Args, builder::NonEmptyStringValueParser};
use operations::diagnosis::target;

use super::{Output, RunningServer, backup::object_name};

#[derive(Args, Debug)]
pub struct Undelete {
    /// What to restore, such as namespace/shop, release/db or pvc/data. Without it, list what can be restored.
    #[arg(value_name = "KIND/NAME")]
    pub target: Option<String>,
    /// The second word of `KIND NAME`.
    #[arg(hide = true, value_name = "NAME")]
    pub object_name: Option<String>,
    /// Look for KIND/NAME in this namespace, or list or purge only this one.
    #[arg(short, long, value_parser = |text: &str| target::check_namespace(text).map(|()| text.to_owned()))]
    pub namespace: Option<String>,
    /// The default of the list. Accepted because kubectl needs it.
    #[arg(short = 'A', long = "all-namespaces", hide = true, conflicts_with_all = ["namespace", "target"])]
    _all_namespaces: bool,
    /// Take this deletion; by default, restore the latest or purge all.
    #[arg(long, requires = "target", value_parser = NonEmptyStringValueParser::new())]
    pub id: Option<String>,
    /// Restore a claim under this name, beside a new claim that has its own.
    #[arg(long, value_name = "NAME", requires = "target", conflicts_with = "purge", value_parser = object_name)]
    pub to_claim: Option<String>,
    /// Give a claim whose data is gone an empty volume. By default, its workloads are not restored.
    #[arg(long, requires = "target", conflicts_with = "purge")]
    pub allow_empty: bool,
    /// Remove KIND/NAME, a namespace's deletions or all of them from the trash, for good.
    #[arg(long)]
    pub purge: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Print what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// With --purge, succeed if the trash has nothing of KIND/NAME or of the namespace.
    #[arg(long, requires = "purge")]
    pub ignore_not_found: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
    #[command(flatten)]
    pub server: RunningServer,
}
