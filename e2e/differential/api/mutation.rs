//! Mutates samples, and selects mutations so that each field gets its share of the requests. Pure.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::{Map, Value, json};

use crate::{
    path::{self, FieldPath, Segment},
    samples::{Sample, Verdict},
    schema::{Field, is_quantity},
    values::Values,
};

/// Common limits on lists and maps, and one more.
const SIZES: [u32; 14] = [2, 3, 4, 5, 8, 9, 16, 17, 20, 21, 32, 33, 65, 129];
/// More than almost every limit.
const LARGE_SIZE: u32 = 257;
const LENGTHS: [usize; 8] = [16, 63, 64, 65, 253, 254, 1025, 4097];
const NUMBERS: [i64; 9] = [1, 2, 31, 101, 256, 512, 65_535, 65_536, 1 << 31];

/// A new value for one field of a sample.
pub struct Mutation<'a> {
    pub sample: &'a Sample,
    pub path: FieldPath,
    /// The kind of mutation, such as `null` or `double` (a duplicated list item). Known differences are matched by it.
    pub description: &'static str,
    pub value: Value,
}

impl<'a> Mutation<'a> {
    pub fn unchanged(sample: &'a Sample) -> Mutation<'a> {
        let value = path::get(&sample.object, &sample.focus).cloned().unwrap_or_default();
        Mutation { sample, path: sample.focus.clone(), description: "as it is", value }
    }

    pub fn apply(&self) -> Value {
        path::with(&self.sample.object, &self.path, self.value.clone())
    }

    /// Applies the mutation to another sample, with the parents that it lacks, so that two fields change at once.
    pub fn apply_to(&self, other: &Sample) -> Value {
        let mut prefixes = (1..self.path.len()).map(|length| &self.path[..length]);
        let root = prefixes.find(|prefix| path::get(&other.object, prefix).is_none()).unwrap_or(&self.path);
        path::with(&other.object, root, path::get(&self.apply(), root).cloned().unwrap_or_default())
    }

    /// Chooses a sample for [`Mutation::apply_to`]. Prefers nearby fields, because most rules relate siblings.
    pub fn partner<'s>(&self, candidates: &[&'s Sample], rng: &mut Rng) -> Option<&'s Sample> {
        let draws = 1 << rng.u32(..8);
        let drawn = (0..draws).filter_map(|_| rng.choice(candidates).copied());
        let shared = |other: &&Sample| other.focus.iter().zip(&self.path).take_while(|(a, b)| a == b).count();
        drawn.filter(|other| !other.focus.starts_with(&self.path)).max_by_key(shared)
    }
}

/// Returns all mutations, ordered so that any prefix spreads over all fields and kinds of mutation. A type that many
/// kinds share, such as the pod template, counts once unless `everywhere` is set.
pub fn all<'a>(values: &Values, samples: &'a [Sample], everywhere: bool, rng: &mut Rng) -> Vec<Mutation<'a>> {
    // The places where each site occurs.
    let mut sites = BTreeMap::<String, Vec<(&Sample, FieldPath)>>::new();
    for sample in samples {
        let scope = if everywhere { sample.base } else { 0 };
        for root in [&sample.focus].into_iter().chain(&sample.dependencies) {
            // A dependency has rules that apply only beside the sample's field.
            let context = path::get(&sample.object, &sample.focus).filter(|_| *root != sample.focus);
            let context = context.map(Value::to_string).unwrap_or_default();
            let depth = if sample.verdict == Verdict::Kept { usize::MAX } else { 1 };
            for path in path::descendants(&sample.object, root).into_iter().take(depth) {
                let Some(field) = values.schemas.field(&sample.object, &path) else { continue };
                let holder = annotation_holder(sample, &field).map(|_| &sample.object["kind"]);
                let key = format!("{scope} {} {} {context} {holder:?}", sample.subresource, field.site);
                sites.entry(key).or_default().push((sample, path));
            }
        }
    }
    let mut ranked: Vec<(f64, Mutation<'_>)> =
        samples.iter().map(|sample| (rng.f64(), Mutation::unchanged(sample))).collect();
    for mut places in sites.into_values() {
        let is_kept = places.iter().any(|(sample, _)| sample.verdict == Verdict::Kept);
        places.retain(|(sample, _)| !is_kept || sample.verdict == Verdict::Kept);
        let Some((sample, path)) = rng.choice(&places) else { continue };
        for mut group in groups(values, sample, path, rng) {
            rng.shuffle(&mut group.values);
            let weight = if is_kept { group.weight } else { group.weight / 5.0 };
            for (rank, value) in group.values.into_iter().enumerate() {
                // Lists and maps derive from the value in one sample; the other values fit every place.
                let is_derived = (value.is_array() || value.is_object()) && group.description != "annotation";
                let other = rng.choice(&places).filter(|_| !is_derived);
                let (sample, path) = other.map_or((*sample, path), |(sample, path)| (*sample, path));
                let path = group.child.map_or_else(|| path.clone(), |name| path::child(path, name));
                let mutation = Mutation { sample, path, description: group.description, value };
                ranked.push(((rank as f64 + rng.f64()) / weight, mutation));
            }
        }
    }
    ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
    ranked.into_iter().map(|(_, mutation)| mutation).collect()
}

/// The values of one kind of mutation.
struct Group {
    description: &'static str,
    /// The group's relative share of the requests. It is low for mutations that test decoding, which all fields share.
    weight: f64,
    /// Set if the values are for a field below the mutated one.
    child: Option<&'static str>,
    values: Vec<Value>,
}

fn group(description: &'static str, weight: f64, values: impl IntoIterator<Item = impl Into<Value>>) -> Group {
    Group { description, weight, child: None, values: values.into_iter().map(Into::into).collect() }
}

fn groups(values: &Values, sample: &Sample, path: &[Segment], rng: &mut Rng) -> Vec<Group> {
    let Some((field, value)) = values.schemas.field(&sample.object, path).zip(path::get(&sample.object, path)) else {
        return Vec::new();
    };
    let unknown = Group { child: Some("nonsense"), ..group("unknown", 0.1, [1]) };
    if path.is_empty() {
        return vec![unknown];
    }
    let mistyped = if value.is_object() { json!("a") } else { json!({"a": "b"}) };
    let mut groups = vec![group("null", 0.4, [Value::Null]), group("of a wrong type", 0.1, [mistyped])];
    let size = SIZES[rng.usize(..SIZES.len())];
    match (value, field.schema.get("additionalProperties")) {
        (Value::Array(items), _) => {
            groups.push(group("empty", 0.5, [json!([])]));
            if let Some(first) = items.first() {
                let list = |size| (0..size).map(|n| values.nth(&field.schema["items"], first, n)).collect::<Value>();
                groups.push(group("double", 1.5, [[items, &items[..1]].concat()]));
                groups.push(group("longer", 1.0, [list(2), list(size)]));
                groups.push(group("longer", 1.0, [list(LARGE_SIZE)]));
            }
        }
        (Value::Object(entries), Some(declared)) => {
            let entry = entries.values().next().cloned().unwrap_or_else(|| values.minimal(declared));
            let with_keys = |keys: Vec<String>| -> Map<String, Value> {
                entries.clone().into_iter().chain(keys.into_iter().map(|key| (key, entry.clone()))).collect()
            };
            let resources = values.vocabulary.resources.iter().filter(|_| is_quantity(declared));
            let keys = values.vocabulary.keys.iter().chain(resources);
            let numbered = |size| with_keys((1..size).map(|n| format!("a{n}")).collect());
            groups.push(group("empty", 0.5, [json!({})]));
            groups.push(group("key", 6.0, keys.map(|key| with_keys(vec![key.clone()]))));
            groups.push(group("longer", 1.0, [size, LARGE_SIZE].map(numbered)));
        }
        (Value::Object(_), None) => groups.extend([group("empty", 0.5, [json!({})]), unknown]),
        _ => groups.extend(scalar_groups(values, &field)),
    }
    if let Some(known) = annotation_holder(sample, &field).and_then(|kind| values.vocabulary.annotations.get(kind)) {
        groups.extend(annotation_groups(known, rng));
    }
    groups
}

fn scalar_groups(values: &Values, field: &Field<'_>) -> Vec<Group> {
    let (vocabulary, format) = (&values.vocabulary, field.schema["format"].as_str().unwrap_or_default());
    let mut groups = vec![group("named", 1.0, values.named(field))];
    if format.starts_with("int") || field.schema["type"] == "integer" {
        groups.extend([group("number", 2.5, [-1, 0, i32::MAX]), group("number", 1.5, NUMBERS)]);
    }
    if is_quantity(field.declared) {
        groups.push(group("quantity", 6.0, vocabulary.quantities.clone()));
    } else if format == "byte" {
        groups.push(group("text", 6.0, vocabulary.bytes.clone()));
    } else if format == "date-time" {
        groups.push(group("text", 1.0, ["", "a", "2020-01-01T01:00:00+01:00", "2020-01-01T00:00:00.123456Z"]));
    } else if field.schema["enum"].is_array() {
        groups.push(group("text", 2.0, ["", "a"]));
    } else if field.schema["type"] == "string" || format == "int-or-string" {
        groups.extend([
            group("text", 0.7, [""]),
            group("text", 1.5, vocabulary.malformed.clone()),
            group("text", 2.0, vocabulary.borderline.iter().chain(&vocabulary.well_formed).cloned()),
            group("text", 0.7, LENGTHS.map(|length| "a".repeat(length))),
        ]);
    }
    groups
}

/// Sets each annotation to its typical values and to malformed ones, alone and in pairs.
fn annotation_groups(known: &BTreeMap<String, Vec<Value>>, rng: &mut Rng) -> Vec<Group> {
    let malformed = ["", "A b", "{}", "[]", "null"].map(Value::from);
    let mut groups = Vec::new();
    for (key, typical) in known {
        let pairs = known.iter().map(|(other, values)| json!({key: rng.choice(typical), other: rng.choice(values)}));
        groups.push(group("annotation", 3.0, pairs));
        groups.push(group("annotation", 6.0, typical.iter().chain(&malformed).map(|value| json!({key: value}))));
    }
    groups.into_iter().map(|group| Group { child: Some("annotations"), ..group }).collect()
}

/// If the field is the metadata of an object or a pod template, returns the kind that it describes.
fn annotation_holder<'a>(sample: &'a Sample, field: &Field<'_>) -> Option<&'a str> {
    match field.name.as_str() {
        "metadata" => sample.object["kind"].as_str(),
        name => name.ends_with(".PodTemplateSpec.metadata").then_some("Pod"),
    }
}
