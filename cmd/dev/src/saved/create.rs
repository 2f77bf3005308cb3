//! `minik8s dev save`.
//!
//! Invariant: the file is complete, or else an earlier one of its name is unchanged.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io,
    os::unix::fs::fchown,
    path::{Path, PathBuf},
};

use admin_client::AdminClient;
use api::{cluster_api::paths, meta::time, net::ip_family::Family};
use apiserver::clone::{self, Record};
use machine::{
    dev::{
        process,
        state::{DEFAULT_NAME, Settings, State},
        workers,
    },
    paths::shell_word,
    signals,
    version::VERSION,
};
use netdata::{Cidr, Dual};
use node::registration::bootstrap::stored_node_name;
use operations::{
    backup::grouping::{self, Plan},
    unnamed_file,
};
use reporting::{Cause, Context, Event, Progress, Reporter, Result, bail, ensure};
use tokio::runtime::Handle;
use utils::{
    spawn_blocking,
    text::{count, size},
    user::is_rootless,
};

use super::{
    archive::{Archive, Writer},
    images,
    manifest::{self, Manifest},
    objects, volumes,
};

/// Node flags that a clone does not need again: their effect is in the objects, or they only serve pulls or the host.
const UNNEEDED_FLAGS: [&str; 6] = [
    "--node-label",
    "--node-taint",
    "--registries",
    "--image-cache-dir",
    "--kubelet-port",
    "--default-local-storage-path",
];

pub async fn save(data_dir: &Path, file: &Path, reporter: &Reporter) -> Result<()> {
    let original = Original::find(data_dir)?;
    let is_replaceable = fs::symlink_metadata(file).ok().is_none_or(|metadata| metadata.is_file());
    ensure!(is_replaceable && file != Path::new("-"), "{} is not a regular file: name another", file.display());
    let has_content = fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0);
    ensure!(
        !has_content || Archive::open(file).is_ok(),
        "{} exists, and is not a saved cluster: remove it, or name another file",
        file.display()
    );
    let name = original.state.name.clone().unwrap_or_else(|| DEFAULT_NAME.to_owned());
    let path = file.to_owned();
    let written = reporter.blocking(move |reporter| original.write_file(&path, reporter)).await;
    let Report { contents, notes } = written.with_context(|| format!("cannot save to {}", file.display()))?;
    reporter.info(format!("saved cluster {name} to {}: {contents}", file.display()));
    reporter.info(format!("start a clone with:  minik8s dev --name NAME --from {}", shell_word(file)));
    for note in notes {
        reporter.report(Event::Notice(format!("note: {note}")));
    }
    reporter.warning("the file holds the cluster's Secrets and data, unencrypted: keep it private");
    Ok(())
}

struct Report {
    contents: String,
    notes: Vec<String>,
}

/// The running cluster.
struct Original {
    data_dir: PathBuf,
    state: State,
    settings: Settings,
    node_names: Vec<String>,
    server: AdminClient,
}

impl Original {
    fn find(data_dir: &Path) -> Result<Original> {
        let dir = data_dir.display();
        let Some(state) = State::load(data_dir)? else {
            bail!("there is no development cluster in {dir}: `minik8s dev ls` lists them");
        };
        let name_flag = state.name.as_ref().map(|name| format!(" --name {name}")).unwrap_or_default();
        ensure!(
            process::find(data_dir)?.is_some(),
            "the cluster in {dir} is stopped, and only a running one can be saved: start it with `minik8s \
             dev{name_flag} --detach` and its other flags"
        );
        let settings = state.settings.clone().context("the cluster has no recorded settings: restart it first")?;
        let mut node_names = Vec::new();
        for node_dir in workers::node_dirs(data_dir, state.nodes) {
            node_names.push(stored_node_name(&node_dir)?.context("the cluster is still starting: try again")?);
        }
        let server = AdminClient::of_server(data_dir)?;
        Ok(Original { data_dir: data_dir.to_owned(), state, settings, node_names, server })
    }

    /// Blocks.
    fn write_file(&self, path: &Path, reporter: &Reporter) -> Result<Report> {
        let file = unnamed_file::create(unnamed_file::dir_of(path))?;
        let mut report = Handle::current().block_on(self.write_until_signal(file.try_clone()?, reporter))?;
        if let Err(error) = give_to_sudo_user(&unnamed_file::publish(file, path)?) {
            report.notes.push(format!("cannot make you the file's owner: {error}"));
        }
        Ok(report)
    }

    async fn write_until_signal(&self, file: File, reporter: &Reporter) -> Result<Report> {
        let writer = Writer::new(file)?;
        let cancellation = writer.cancellation.clone();
        tokio::select! {
            biased;
            signal = signals::shutdown_requested() => {
                cancellation.cancel();
                signal?;
                bail!(Cause::Interrupted)
            }
            report = self.write(writer, reporter) => report,
        }
    }

    async fn write(&self, mut writer: Writer, reporter: &Reporter) -> Result<Report> {
        let mut download = self.server.download(paths::SNAPSHOT, "take a snapshot", Progress::default()).await?;
        // The snapshot has the cluster's keys, so it gets no name, and stays beside them.
        let subject = format!("store a snapshot in {}", self.data_dir.display());
        let mut spool = unnamed_file::create(&self.data_dir).context(subject.clone())?;
        let open = move || -> Result<clone::Source<File>> {
            io::copy(&mut download, &mut spool).context(subject)?;
            Ok(clone::Source::open(spool)?)
        };
        let mut snapshot = spawn_blocking(open).await??;
        let records = objects::survey(&mut snapshot)?;

        // The volumes come first, so that they are as close to the snapshot as they can be.
        let mut plan = self.plan_volumes(&records);
        let mut volume_groups = Vec::new();
        for (index, group) in plan.groups.iter_mut().enumerate() {
            let member = format!("volumes/{index}.gz");
            let subject = join(group.iter());
            let _progress = reporter.progress(&format!("saving {subject}"), 0);
            writer = volumes::save(&self.server, writer, member.clone(), group, reporter).await.context(subject)?;
            volume_groups.push(volumes::describe(Some(member), group));
        }
        volume_groups.extend(plan.excluded.chunks(1).map(|volume| volumes::describe(None, volume)));
        let object_count = objects::write(&mut writer, &mut snapshot)?;
        drop(snapshot);
        let (mut writer, images) = self.save_images(writer, &records, reporter).await.context("save the images")?;

        let manifest = Manifest {
            version: VERSION.to_owned(),
            saved_at: time::rfc3339(jiff::Timestamp::now().as_second()),
            nodes: self.node_names.clone(),
            settings: self.settings.clone(),
            other_flags: self.other_flags(),
            registry_ports: self.state.registry_ports().into_iter().collect(),
            addresses: self.addresses(&records).into_iter().collect(),
            data_dir: self.data_dir.clone(),
            volume_groups,
        };
        writer.append_json(manifest::MEMBER, &manifest)?;
        let contents = [
            count(manifest.nodes.len(), "node"),
            count(object_count, "object"),
            count(plan.groups.iter().flatten().count(), "volume"),
            count(images.count, "image"),
            size(writer.finish()?),
        ];
        Ok(Report { contents: contents.join(", "), notes: self.notes(&records, &plan, &images.missing) })
    }

    async fn save_images(
        &self,
        mut writer: Writer,
        records: &[Record],
        reporter: &Reporter,
    ) -> Result<(Writer, images::Saved)> {
        let _progress = reporter.progress("saving the images", 0);
        let references = objects::image_references(records);
        let data_dir = self.data_dir.clone();
        let node_dirs = workers::node_dirs(&data_dir, self.state.nodes);
        spawn_blocking(move || images::save(&mut writer, &data_dir, &node_dirs, &references).map(|it| (writer, it)))
            .await?
    }

    /// A volume on another machine that has joined the cluster counts as unsupported.
    fn plan_volumes(&self, records: &[Record]) -> Plan {
        let is_planned = |record: &&Record| {
            record.value["apiVersion"] == "v1" && grouping::KINDS.iter().any(|kind| record.value["kind"] == *kind)
        };
        let mut plan = grouping::plan(&Vec::from_iter(records.iter().filter(is_planned).map(|it| it.value.clone())));
        let is_remote = |node: &str| self.node_names.iter().all(|name| name != node);
        let remote = plan.groups.extract_if(.., |group| group.iter().any(|volume| is_remote(volume.node())));
        plan.unsupported.extend(remote.flatten());
        plan.excluded.retain(|volume| !is_remote(volume.node()));
        plan
    }

    fn other_flags(&self) -> BTreeSet<String> {
        let is_needed = |flag: &&String| !self.settings.contains(flag) && !UNNEEDED_FLAGS.contains(&flag.as_str());
        self.state.node_flags.iter().filter(is_needed).cloned().collect()
    }

    fn addresses(&self, records: &[Record]) -> BTreeSet<Cidr> {
        let ips = objects::node_addresses(records).into_iter().chain(objects::load_balancer_addresses(records));
        let own = ips.filter_map(|ip| Cidr::containing(ip, Family::of(ip).bits()));
        let inherited = self.state.origin.iter().flat_map(|origin| origin.blocked.iter().copied());
        own.chain(self.state.subnets.into_iter().flat_map(Dual::iter)).chain(inherited).collect()
    }

    /// Says what the file lacks.
    fn notes(&self, records: &[Record], plan: &Plan, missing_images: &[String]) -> Vec<String> {
        let lists = [
            ("not saved", "emptyDir volumes, files that containers wrote outside volumes, logs, Events".to_owned()),
            ("not saved, and empty in a clone", join(&plan.excluded)),
            ("not saved; a clone uses the same storage as this cluster", join(&plan.unsupported)),
            ("hostPath volumes are not saved; a clone mounts the host's files", join(objects::host_paths(records))),
            ("not saved; a clone must pull these images", join(missing_images)),
            ("give a clone these flags again", join(self.other_flags())),
        ];
        lists.iter().filter(|(_, list)| !list.is_empty()).map(|(title, list)| format!("{title}: {list}")).collect()
    }
}

fn give_to_sudo_user(file: &File) -> io::Result<()> {
    let id = |variable| env::var(variable).ok()?.parse::<u32>().ok();
    match id("SUDO_UID") {
        Some(uid) if !is_rootless() => fchown(file, Some(uid), id("SUDO_GID")),
        _ => Ok(()),
    }
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
