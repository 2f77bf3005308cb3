//! Grows the base objects into valid samples that together have every field of the schemas.
//!
//! A missing rule shows only if the rest of the object is valid. So each absent field is added with a minimal value,
//! which is repaired until Kubernetes accepts it. Then the fields below it are added in turn. minik8s is not asked.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{
    MAX_IN_FLIGHT,
    cluster::Cluster,
    path::{self, FieldPath, Segment},
    repair::{self, Cause},
    request::{Kinds, object_name},
    values::Values,
};

/// Bounds the requests that are spent on making one sample valid.
const MAX_REPAIR_REQUESTS: usize = 48;
/// A field that stays invalid in one object may be valid in another.
const MAX_OBJECTS_PER_FIELD: usize = 3;

/// The subresources that are written, and the fields that each reads.
const SUBRESOURCES: &[(&str, &[&str])] = &[
    ("status", &["status"]),
    ("approval", &["status"]),
    ("scale", &["spec"]),
    ("finalize", &["spec"]),
    ("ephemeralcontainers", &["spec.ephemeralContainers"]),
    ("resize", &["spec.containers[0].resources", "spec.containers[0].resizePolicy", "spec.resources"]),
    ("binding", &["target.name"]),
    ("token", &["spec"]),
];

#[derive(Clone, Deserialize, Serialize)]
pub struct Sample {
    /// The index of the base object.
    pub base: usize,
    /// Empty for the main resource.
    pub subresource: String,
    pub object: Value,
    /// The field that this sample was made for. Empty for a base object.
    pub focus: FieldPath,
    /// The other fields that had to change with it.
    pub dependencies: Vec<FieldPath>,
    pub verdict: Verdict,
}

/// What Kubernetes does with a sample's field.
#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
pub enum Verdict {
    Kept,
    Dropped,
    Rejected,
}

pub struct Generator {
    pub reference: Arc<Cluster>,
    pub kinds: Kinds,
    pub values: Values,
    pub objects: Vec<Value>,
}

impl Generator {
    /// Returns the base objects and all samples that grow from them. `rng` chooses the object for a shared field.
    pub async fn grow(self: &Arc<Self>, rng: &mut fastrand::Rng) -> Result<Vec<Sample>> {
        let (mut samples, mut seen) = (Vec::new(), HashSet::new());
        let mut pending: Vec<Vec<Sample>> = self.roots().into_iter().map(|root| vec![root]).collect();
        while !pending.is_empty() {
            let mut level = self.resolve_all(pending).await?;
            rng.shuffle(&mut level);
            let mut next = BTreeMap::<String, Vec<Sample>>::new();
            // If the first value of an enum is rejected, another may be valid.
            let is_text = |sample: &Sample| path::get(&sample.object, &sample.focus).is_some_and(Value::is_string);
            for sample in level.iter().filter(|sample| sample.verdict == Verdict::Kept || is_text(sample)) {
                for (key, focus, value) in self.extensions(sample).into_iter().filter(|(key, ..)| !seen.contains(key)) {
                    let attempts = next.entry(key).or_default();
                    if attempts.len() < MAX_OBJECTS_PER_FIELD && attempts.iter().all(|other| other.base != sample.base)
                    {
                        let object = path::with(&sample.object, &focus, value);
                        attempts.push(Sample { object, focus, dependencies: Vec::new(), ..sample.clone() });
                    }
                }
            }
            samples.extend(level);
            seen.extend(next.keys().cloned());
            pending = next.into_values().collect();
            eprintln!("{} samples, {} more to try", samples.len(), pending.len());
        }
        Ok(samples)
    }

    /// Returns the base objects, and a body for each of their subresources.
    fn roots(&self) -> Vec<Sample> {
        let mut roots = Vec::new();
        for (base, object) in self.objects.iter().enumerate() {
            let root = |subresource: &str, object, focus| Sample {
                base,
                subresource: subresource.to_owned(),
                object,
                focus,
                dependencies: Vec::new(),
                verdict: Verdict::Rejected,
            };
            // Most kinds ignore the status in the main resource.
            roots.push(root("", path::without(object, &path::parse("status")), Vec::new()));
            for (subresource, fields) in SUBRESOURCES {
                let Some(mut body) = self.kinds.subresource_body(object, subresource) else { continue };
                body["metadata"] = json!({"name": object_name(base)});
                for focus in fields.iter().map(|field| path::parse(field)) {
                    let Some(field) = self.values.schemas.field(&body, &focus) else { continue };
                    let value =
                        path::get(&body, &focus).cloned().unwrap_or_else(|| self.values.minimal(field.declared));
                    roots.push(root(subresource, path::with(&body, &focus, value), focus));
                }
            }
        }
        roots
    }

    /// Returns the absent fields and the other named values within a sample's focus, each with a key that identifies it.
    fn extensions(&self, sample: &Sample) -> Vec<(String, FieldPath, Value)> {
        let mut extensions = Vec::new();
        for path in path::descendants(&sample.object, &sample.focus) {
            let Some(field) = self.values.schemas.field(&sample.object, &path) else { continue };
            let Some(value) = path::get(&sample.object, &path) else { continue };
            let key = |suffix: &str| format!("{} {} {suffix}", sample.subresource, field.name);
            for (name, declared) in field.schema["properties"].as_object().into_iter().flatten() {
                // The server rewrites `managedFields`.
                if value.get(name).is_none_or(|value| value == &json!([])) && name != "managedFields" {
                    extensions.push((key(name), path::child(&path, name), self.values.minimal(declared)));
                }
            }
            for named in self.values.named(&field).into_iter().filter(|named| named != value) {
                extensions.push((key(&named.to_string()), path.clone(), named));
            }
        }
        extensions
    }

    /// Returns, in order, the first sample of each group that Kubernetes accepts, or else the last.
    async fn resolve_all(self: &Arc<Self>, groups: Vec<Vec<Sample>>) -> Result<Vec<Sample>> {
        let (mut groups, mut in_flight, mut resolved) =
            (groups.into_iter().enumerate(), JoinSet::new(), BTreeMap::new());
        loop {
            for (index, attempts) in groups.by_ref().take(MAX_IN_FLIGHT - in_flight.len()) {
                let generator = self.clone();
                in_flight.spawn(async move {
                    let mut last = None;
                    for attempt in attempts {
                        if last.insert(generator.repair(attempt).await?).verdict != Verdict::Rejected {
                            break;
                        }
                    }
                    anyhow::Ok((index, last))
                });
            }
            let Some(finished) = in_flight.join_next().await else { break };
            resolved.extend([finished??]);
        }
        Ok(resolved.into_values().flatten().collect())
    }

    /// Applies one repair after another. Returns the sample unchanged, as rejected, if that does not make it valid.
    async fn repair(&self, mut original: Sample) -> Result<Sample> {
        let mut causes = self.probe(&mut original).await?;
        let (mut sample, mut requests, mut addressed) = (original.clone(), 0, Vec::new());
        'causes: while let Some(cause) = causes.first().cloned() {
            addressed.push(cause.clone());
            for edit in repair::edits(&self.values, &sample, &cause).into_iter().take(MAX_REPAIR_REQUESTS - requests) {
                requests += 1;
                let mut edited = Sample { object: edit.apply(&sample.object), ..sample.clone() };
                let remaining = self.probe(&mut edited).await?;
                // A new field has errors of its own, which the next rounds repair.
                let is_addition = path::get(&sample.object, &edit.path).is_none();
                let is_new = remaining.iter().all(|other| !addressed.iter().any(|old| old.is_like(other)));
                let is_validated = remaining.iter().all(|other| !other.reason.is_empty());
                let is_elsewhere = remaining.iter().all(|other| other.path != edit.path);
                if is_validated && is_new && (is_addition || is_elsewhere && remaining.len() <= causes.len()) {
                    if !edit.path.starts_with(&sample.focus) && !edited.dependencies.contains(&edit.path) {
                        edited.dependencies.push(edit.path);
                    }
                    (sample, causes) = (edited, remaining);
                    continue 'causes;
                }
            }
            return Ok(original);
        }
        Ok(sample)
    }

    /// Sends a sample to Kubernetes as a dry run, and sets its verdict. Returns the causes of a rejection.
    async fn probe(&self, sample: &mut Sample) -> Result<Vec<Cause>> {
        let (code, response) = self.reference.execute(&self.kinds.probe(&self.objects[sample.base], sample)?).await?;
        let is_reset = sample.subresource.is_empty() && sample.focus == [Segment::Field("status".to_owned())];
        let is_returned = path::get(&response, &sample.focus).is_some() || response["kind"] == "Status";
        sample.verdict = match code {
            300.. => Verdict::Rejected,
            _ if is_returned && !is_reset => Verdict::Kept,
            _ => Verdict::Dropped,
        };
        Ok(if sample.verdict == Verdict::Rejected { Cause::all(&response) } else { Vec::new() })
    }
}
