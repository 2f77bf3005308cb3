//! From a server's flags and its copy of the settings to the setup of a run.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Instant};

use anyhow::{Result, anyhow, bail};
use cluster_settings::{
    Values,
    directory::Directory,
    files,
    local::{Export, Local},
    plan::Server,
    sources, table, values,
};
use reporting::one_line;

use super::{Attempt, Keeper, Machine, Setup, handler::Handler, unusable};
use crate::cli::parse::overlay::{self, Given, Paths};

impl<'a> Keeper<'a> {
    /// Reads the copy, and writes nothing.
    pub fn new(machine: &'a Machine, given: Given) -> Result<Keeper<'a>> {
        let directory = Directory::of(&machine.data_dir);
        let local = overlay::read_local(&machine.data_dir)?;
        let keyring = directory.read_keyring()?;
        let server = given.server(local.clone());
        given.check_start(&server).map_err(anyhow::Error::msg)?;
        let (handler, requests) = Handler::new(&server, keyring.clone());
        Ok(Keeper {
            machine,
            given,
            server,
            directory,
            lock: None,
            saved_local: local,
            saved_keyring: keyring,
            handler: Arc::new(handler),
            requests,
            credentials: None,
            attempt: None,
            refusal: None,
            progress: (Default::default(), Instant::now()),
            asked_peers: None,
            logged_errors: BTreeMap::new(),
        })
    }

    /// Takes the settings of the cluster that this server is about to join.
    pub fn inherit(&mut self, Export { settings, own }: Export) -> Result<()> {
        let given = self.given.sources(None);
        let conflicts = sources::conflicts(&settings, &given);
        if !conflicts.is_empty() {
            let has_registries = conflicts.iter().any(|name| name == table::REGISTRIES);
            let hint = if has_registries { ", and /etc/minik8s/registries.yaml" } else { "" };
            let flags =
                Vec::from_iter(conflicts.iter().map(|name| sources::describe_conflict(name, &settings, &given)));
            bail!(
                "{}: this cluster has another value, which a joining server takes: remove it from this server's \
                 flags{hint}, or first change it with `minik8s settings set`",
                flags.join(", ")
            );
        }
        self.server = self.given.server(Local { settings, own, ..Local::default() });
        Ok(())
    }

    /// Validates all settings with the files at their own paths, and writes nothing. Returns false if some files must
    /// be written first.
    pub async fn validate_as_given(&self) -> Result<bool> {
        let dir = self.directory.files();
        let has_own_paths = self.given.has_own_paths(&self.server, &dir);
        if has_own_paths {
            self.configure(&self.server, &self.server.running, &dir, Paths::Own).await?.validate().await?;
        }
        self.given.check_new_files(&self.server.local).map_err(anyhow::Error::msg)?;
        Ok(has_own_paths)
    }

    /// Writes the files of the settings, and returns the setup of the next run.
    pub async fn prepare(&mut self) -> Result<Setup> {
        if let Some(reason) = self.refusal.take() {
            self.attempt = None;
            return Err(unusable(&reason));
        }
        let dir = self.directory.files();
        let written = self.lock_directory().and_then(|()| Ok(files::write(&dir, &self.server.running)?));
        let paths = match written {
            Ok(()) => Paths::Copy,
            Err(error) if self.given.has_own_paths(&self.server, &dir) => {
                tracing::warn!(error = one_line(&error), "failed to write the files of the cluster's settings");
                Paths::Own
            }
            Err(error) => return Err(error),
        };
        let mut setup = self.configure(&self.server, &self.server.running, &dir, paths).await?;
        let sealed = self.server.running.iter().filter(|(name, value)| values::is_sealed(name, value));
        setup.problems.extend(sealed.map(|(name, _)| {
            format!("it lacks --{name}, and runs no job that needs it: run `minik8s settings set {name}=FILE`")
        }));
        for problem in &setup.problems {
            tracing::warn!("this server does without a setting of the cluster: {problem}");
        }
        let has_own_registries = setup.node.is_some() && self.given.leaves_registries_to_node(&self.server.running);
        // A job that has not started does not read its repaired file.
        self.server.can_reload = paths == Paths::Copy && !has_own_registries && setup.problems.is_empty();
        self.server.problems.clone_from(&setup.problems);
        self.handler.publish(&self.server);
        self.log_failures();
        // A joining server needs the cluster's networks to reach the store.
        self.save();
        setup.config.settings = Some(self.handler.clone());
        Ok(setup)
    }

    /// Returns to the previous settings, if a start with new ones has failed. Otherwise returns the error.
    pub fn fall_back(&mut self, error: anyhow::Error) -> Result<()> {
        let Some(Attempt { previous, stamp }) = self.attempt.take() else { return Err(error) };
        self.fail(stamp, one_line(&error));
        self.set_running(previous);
        Ok(())
    }

    pub(super) async fn configure(&self, server: &Server, values: &Values, dir: &Path, paths: Paths) -> Result<Setup> {
        let flags = self.given.flags(server, values, dir, paths).map_err(|error| anyhow!(without_usage(&error)))?;
        let own_path = |name: &str| {
            let own = server.sources.get(name).filter(|own| own.value.as_ref() == values.get(name))?;
            own.texts.first().cloned()
        };
        self.machine.configure(flags).await.map_err(|error| {
            let stored = one_line(&error);
            let named = files::name_originals(&stored, dir, own_path);
            if named == stored { error } else { anyhow!(named) }
        })
    }
}

fn without_usage(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text.lines().take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more"));
    let words = Vec::from_iter(lines.flat_map(str::split_whitespace));
    words.join(" ").trim_start_matches("error: ").to_owned()
}
