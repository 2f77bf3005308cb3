//! Keeps only the record IDs of the objects that can be large or countless. Pure.
//!
//! No decision about another object depends on the content of configuration or of a custom resource. So a restore reads
//! these from the trash as it creates them, and a deleted namespace needs not even their names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
};

use api::cluster_api::trash::{DeletedObject, RecordId};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::{
    contents::Contents,
    helm,
    target::{Target, is_kind, stage_of},
};
use crate::migration::order::Stage;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bulk(pub BTreeMap<Stage, Vec<RecordId>>);

impl Bulk {
    /// Returns false, and adds nothing, for an object of another kind.
    pub fn add(&mut self, object: &DeletedObject) -> bool {
        let stage = stage_of(object);
        let Some(record) = object.record.filter(|_| stage.is_bulk()) else {
            return false;
        };
        self.0.entry(stage).or_default().push(record);
        true
    }

    pub fn extend(&mut self, other: &Bulk) {
        for (stage, records) in &other.0 {
            self.0.entry(*stage).or_default().extend(records);
        }
    }

    pub fn count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }
}

/// Parses a server's list. What a Namespace took with it goes into [`Contents::bulk`], unless `target` may need it.
pub fn parse_list(json: impl io::Read, target: Option<&Target>) -> serde_json::Result<Contents> {
    let mut parser = Parser { target, contents: Contents::default(), earlier_names: BTreeSet::new() };
    serde_json::Deserializer::from_reader(io::BufReader::new(json)).deserialize_map(&mut parser)?;
    Ok(parser.contents)
}

struct Parser<'a> {
    target: Option<&'a Target>,
    contents: Contents,
    /// What was deleted in a namespace before it, by the namespace's UID. Its successor displaces it by name.
    earlier_names: BTreeSet<(String, String)>,
}

impl Parser<'_> {
    fn add(&mut self, object: DeletedObject) {
        let Contents { objects, bulk, .. } = &mut self.contents;
        let is_needed = || {
            !object.helm_release.is_empty()
                || helm::parse_name(&object.kind, &object.name).is_some()
                || self.target.is_some_and(|target| target.may_need(&object))
                || self.earlier_names.contains(&(object.namespace_uid.clone(), object.name.clone()))
        };
        if let Some(bulk) = object.purged_with().and_then(|namespace| bulk.get_mut(namespace))
            && !is_needed()
            && bulk.add(&object)
        {
            return;
        }
        if is_kind(&object, "Namespace") {
            bulk.insert(object.uid.clone(), Bulk::default());
            let earlier = objects.iter().filter(|it| it.namespace_uid == object.uid);
            self.earlier_names.extend(earlier.map(|it| (it.namespace_uid.clone(), it.name.clone())));
        }
        objects.push(object);
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of deleted objects")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "objects" => map.next_value_seed(&mut *self)?,
                "disabled" => self.contents.is_disabled = map.next_value()?,
                "warnings" => self.contents.warnings = map.next_value()?,
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut objects: A) -> Result<(), A::Error> {
        while let Some(object) = objects.next_element()? {
            self.add(object);
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Parser<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}
