//! Reads and creates the saved objects of a namespace. Its configuration and custom resources can fill a store, so they
//! are read from the backup again as they are created.

use std::{collections::BTreeSet, sync::Arc};

use api::meta;
use backup::Reader;
use reporting::{Reporter, Result};
use serde_json::Value;
use tokio::sync::mpsc;
use utils::{BlockingTask, spawn_blocking};

use crate::{
    backup::objects,
    cluster::Cluster,
    migration::{
        ObjectId, group_kind,
        missing::{self, Creator, Origin},
        order::{self, Stage},
        select::{self, Selection},
    },
};

pub struct Saved {
    /// The Namespace, and all that is not in `bulk`.
    pub objects: Vec<Value>,
    pub bulk: Bulk,
}

/// The objects that stay in the backup. See [`Stage::is_bulk`].
pub struct Bulk {
    reader: Arc<Reader>,
    namespace: String,
    /// Those that have any object.
    stages: BTreeSet<Stage>,
    context: select::Context,
}

/// Blocks.
pub fn read(reader: Arc<Reader>, namespace: String) -> Result<Saved> {
    let mut loaded = Vec::new();
    let mut stages = BTreeSet::new();
    objects::visit(&reader, |object| {
        if !belongs_to(&object, &namespace) {
            return;
        }
        let stage = order::stage(&object);
        if stage.is_bulk() {
            stages.insert(stage);
        } else {
            loaded.push(object);
        }
    })?;
    let context = select::Context::of(&loaded);
    Ok(Saved { objects: loaded, bulk: Bulk { reader, namespace, stages, context } })
}

impl Bulk {
    /// Creates these objects and `selection` in dependency order, then restores their owners and field managers.
    pub async fn create_with(
        &self,
        selection: &Selection,
        cluster: &Cluster,
        dry_run: bool,
        reporter: &Reporter,
    ) -> Result<()> {
        let mut creator = Creator::new(cluster, Origin::Backup, Vec::new(), dry_run, reporter).await?;
        selection.skipped.iter().for_each(|(id, reason)| creator.report_skipped(id, *reason));
        let mut stages = self.stages.clone();
        stages.extend(selection.kept.iter().map(order::stage));
        let stages = Vec::from_iter(stages);
        for phase in stages.chunk_by(|a, b| missing::phase(*a) == missing::phase(*b)) {
            self.create_phase(&mut creator, phase, &selection.kept).await?;
        }
        creator.finish(&selection.kept)
    }

    /// Fails only if the repository does.
    async fn create_phase(&self, creator: &mut Creator<'_>, phase: &[Stage], selected: &[Value]) -> Result<()> {
        let mut unfinished = Vec::new();
        let mut unfinished_bulk = BTreeSet::new();
        for &stage in phase {
            for saved in selected {
                if order::stage(saved) == stage && creator.create(saved).await {
                    unfinished.push(saved);
                }
            }
            if creator.is_stopped || !self.stages.contains(&stage) {
                continue;
            }
            let mut stream = self.stream(move |object| order::stage(object) == stage);
            while let Some(saved) = stream.objects.recv().await {
                let id = ObjectId::of(&saved);
                if let Some(reason) = self.context.skip_reason_with_add_ons(&saved) {
                    creator.report_skipped(&id, reason);
                } else if creator.create(&saved).await {
                    unfinished_bulk.insert(id);
                }
            }
            stream.task.await??;
        }
        for saved in unfinished {
            creator.finish_object(saved).await;
        }
        if creator.is_stopped || unfinished_bulk.is_empty() {
            return Ok(());
        }
        let mut stream = self.stream(move |object| unfinished_bulk.contains(&ObjectId::of(object)));
        while let Some(saved) = stream.objects.recv().await {
            creator.finish_object(&saved).await;
        }
        stream.task.await?
    }

    fn stream(&self, is_wanted: impl Fn(&Value) -> bool + Send + 'static) -> Stream {
        let reader = Arc::clone(&self.reader);
        let namespace = self.namespace.clone();
        let (sender, receiver) = mpsc::channel(1);
        let task = spawn_blocking(move || {
            objects::visit(&reader, |object| {
                if belongs_to(&object, &namespace) && is_wanted(&object) {
                    // Fails only if the restore has been cancelled.
                    let _ = sender.blocking_send(object);
                }
            })
        });
        Stream { objects: receiver, task }
    }
}

struct Stream {
    objects: mpsc::Receiver<Value>,
    /// Once `objects` has ended, tells whether it was complete.
    task: BlockingTask<Result<()>>,
}

fn belongs_to(object: &Value, namespace: &str) -> bool {
    let is_namespace = group_kind(object) == ("", "Namespace");
    namespace == if is_namespace { meta::name(object) } else { meta::namespace(object) }
}

#[cfg(test)]
mod tests {
    use backup::{Entry, NewBackup, Repository, Storage};

    use super::*;
    use crate::{
        backup::manifest::{Manifest, OBJECTS_FILE},
        cluster::reference,
    };

    #[test]
    fn secrets_are_streamed_and_not_loaded() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository =
            Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
        let [shop, service, secret, foreign] = [
            reference("Namespace", "", "shop"),
            reference("Service", "shop", "web"),
            reference("Secret", "shop", "login"),
            reference("Secret", "blog", "login"),
        ];
        let text = format!("{shop}\n{service}\n{secret}\n{foreign}\n");
        let mut writer = repository.writer(NewBackup::default()).expect("started");
        writer.add(&Entry::file(OBJECTS_FILE, text.len() as u64), &mut text.as_bytes()).expect("added");
        let committed = writer.commit(&Manifest::default().summary()).expect("committed");
        let reader = Arc::new(repository.reader(&committed).expect("a reader"));

        let Saved { objects, bulk } = read(reader, "shop".to_owned()).expect("read");
        assert_eq!(objects, [shop, service]);
        assert_eq!(bulk.stages, BTreeSet::from([Stage::Config]));
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(async {
            let mut stream = bulk.stream(|object| order::stage(object) == Stage::Config);
            assert_eq!(stream.objects.recv().await, Some(secret));
            assert_eq!(stream.objects.recv().await, None);
            stream.task.await.expect("joined").expect("complete");
        });
    }
}
