//! Flags of `minik8s envtest`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
pub struct Envtest {
    /// Directory to prepare. Its absolute path is printed.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Controllers to run, by kube-controller-manager's names, such as garbagecollector,namespace. None run by default.
    /// MINIK8S_ENVTEST_CONTROLLERS in the environment of a test run overrides the list.
    #[arg(long, value_name = "NAME", value_delimiter = ',', allow_hyphen_values = true)]
    pub controllers: Vec<String>,
    /// Replace an etcd or kube-apiserver in DIR that this command did not create.
    #[arg(long)]
    pub force: bool,
}
