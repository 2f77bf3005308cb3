//! Creates the objects of a deletion, and reads their bulk from the trash meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use api::{cluster_api::trash::DeletedObject, meta, well_known::PROVISIONED_BY_ANNOTATION};
use reporting::{Result, bail};
use serde_json::Value;

use super::{
    bulk::Bulk,
    client::TrashClient,
    contents::Contents,
    existing, helm,
    target::{id_of, reference_to},
};
use crate::{
    backup::manifest::VOLUME,
    cluster::reference,
    migration::{
        ObjectId, group_kind,
        missing::{self, Creator},
        order,
        select::{self, Reason, Selection},
    },
};

/// Leaves out what controllers create again, and what would run a second time.
pub struct Selector<'a> {
    pub context: select::Context,
    /// The object that the user has named.
    pub root: Option<&'a ObjectId>,
    /// The releases whose records stay in the trash.
    pub reinstalled: &'a BTreeSet<(String, String)>,
}

impl Selector<'_> {
    pub fn select(&self, objects: impl IntoIterator<Item = Value>) -> Result<Selection> {
        let mut selection = Selection::default();
        for object in objects {
            if helm::qualified_release(&object).is_some_and(|release| self.reinstalled.contains(&release)) {
                continue;
            }
            let id = ObjectId::of(&object);
            let is_root = self.root == Some(&id);
            let is_volume = group_kind(&object) == ("", VOLUME);
            match self.context.skip_reason_with_add_ons(&object) {
                Some(Reason::Finished) if is_root => {
                    bail!("{id} had finished, and would run again: create a new one for that")
                }
                Some(Reason::ClusterState) if is_root => {
                    bail!("{id} is not restored: its controller or its node creates it")
                }
                // A provisioned volume comes back with its claim, and only if it has data.
                Some(_) if !is_root && is_volume && meta::annotation(&object, PROVISIONED_BY_ANNOTATION).is_some() => {}
                Some(reason) if !is_root && !is_volume => selection.skipped.push((id, reason)),
                _ => selection.kept.push(object),
            }
        }
        selection.kept.sort_by_cached_key(|object| (order::stage(object), ObjectId::of(object)));
        Ok(selection)
    }
}

#[derive(Clone, Copy)]
pub struct Objects<'a> {
    pub client: TrashClient<'a>,
    pub contents: &'a Contents,
}

impl Objects<'_> {
    /// Creates `selected` and `bulk` in the order of their stages. Fails only if the trash does.
    pub async fn create(
        self,
        creator: &mut Creator<'_>,
        selector: &Selector<'_>,
        selected: &[Value],
        bulk: &Bulk,
    ) -> Result<()> {
        let stages = BTreeSet::from_iter(selected.iter().map(order::stage).chain(bulk.0.keys().copied()));
        for phase in Vec::from_iter(stages).chunk_by(|a, b| missing::phase(*a) == missing::phase(*b)) {
            let mut unfinished = Vec::new();
            let mut unfinished_bulk = Vec::new();
            for stage in phase {
                for saved in selected.iter().filter(|saved| order::stage(saved) == *stage) {
                    if creator.create(saved).await {
                        unfinished.push(saved);
                    }
                }
                let mut reader = self.client.reader(bulk.0.get(stage).map_or(&[], Vec::as_slice));
                while let Some((record, saved)) = reader.next().await? {
                    if creator.is_stopped {
                        return Ok(());
                    }
                    let Selection { kept, skipped } = selector.select([self.as_restored(saved)?])?;
                    skipped.iter().for_each(|(id, reason)| creator.report_skipped(id, *reason));
                    for saved in &kept {
                        if creator.create(saved).await {
                            unfinished_bulk.push(record);
                        }
                    }
                }
                reader.check_complete()?;
            }
            for saved in unfinished {
                creator.finish_object(saved).await;
            }
            let mut reader = self.client.reader(&unfinished_bulk);
            while let Some((_, saved)) = reader.next().await? {
                if creator.is_stopped {
                    return Ok(());
                }
                creator.finish_object(&saved).await;
            }
            reader.check_complete()?;
        }
        Ok(())
    }

    /// Takes back what `helm uninstall` has written to a release's last record.
    pub fn as_restored(&self, mut saved: Value) -> Result<Value> {
        if self.contents.uninstalls.contains_key(meta::uid(&saved)) {
            helm::mark_deployed(&mut saved)?;
        }
        Ok(saved)
    }

    /// Returns the namespaces and names of the releases among `members` that have other records now. The deleted ones
    /// would pass for later revisions.
    pub async fn reinstalled(self, members: &[&DeletedObject]) -> Result<BTreeSet<(String, String)>> {
        let records = Vec::from_iter(members.iter().filter(|it| helm::parse_name(&it.kind, &it.name).is_some()));
        let releases = BTreeSet::from_iter(records.iter().filter_map(|it| helm::qualified_release(&reference_to(it))));
        let records = BTreeMap::from_iter(records.into_iter().map(|it| (id_of(it), it.record)));
        let mut reinstalled = BTreeSet::new();
        let mut in_both = Vec::new();
        for namespace in BTreeSet::from_iter(releases.iter().map(|(namespace, _)| namespace)) {
            for kind in ["Secret", "ConfigMap"] {
                let visit = |object: Value| match records.get(&ObjectId::of(&object)) {
                    Some(record) => in_both.extend(*record),
                    None => reinstalled.extend(helm::qualified_release(&object).filter(|it| releases.contains(it))),
                };
                existing::for_each(self.client, &reference(kind, "", ""), namespace, visit).await?;
            }
        }
        let mut reader = self.client.reader(&in_both);
        while let Some((_, saved)) = reader.next().await? {
            let saved = self.as_restored(saved)?;
            if self.client.cluster.get(&saved).await?.is_some_and(|current| !helm::is_same(&saved, &current)) {
                reinstalled.extend(helm::qualified_release(&saved));
            }
        }
        Ok(reinstalled)
    }
}
