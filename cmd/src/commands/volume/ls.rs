//! `minik8s volume ls`: the local volumes of a node, read from its disk.

use anyhow::{Context, Result, ensure};
use host::paths::Paths;
use machine::volumes::list;
use node::volumes::trash;
use serde_json::json;

use crate::cli::{
    flags::{LocalCluster, Output},
    output::{self, out},
    volumes::{table, trash_table},
};

pub fn run(cluster: &LocalCluster, output: Output) -> Result<()> {
    let data_dir = std::path::absolute(cluster.data_dir()).context("resolve --data-dir")?;
    let display_path = data_dir.display();
    let has_node = Paths::new(&data_dir).agent_dir().try_exists().with_context(|| format!("read {display_path}"))?;
    ensure!(
        has_node,
        "{display_path} has no node: run this on the node that has the volumes, or set --data-dir or --name"
    );
    output::note_one_node(&data_dir);
    let volumes = list(&data_dir)?;
    let trash = trash::list_on_disk(&Paths::new(&data_dir).storage());
    match output {
        Output::Text if trash.is_empty() => out!("{}", table(&volumes)),
        Output::Text => out!("{}\nIn the trash, for `minik8s undelete`:\n{}", table(&volumes), trash_table(&trash)),
        Output::Json => {
            output::json(&json!({"volumes": serde_json::to_value(&volumes)?, "trash": serde_json::to_value(&trash)?}))?
        }
    }
    Ok(())
}
