//! The member that has the API objects, and what they refer to.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Seek, Write},
    net::IpAddr,
};

use api::json::{items, non_empty_str, str_field};
use apiserver::clone::{self, Record};
use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use reporting::{Context, Error, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use utils::{memory, text::size};

use super::{
    archive::{Archive, Writer},
    scrub::scrub,
};

const MEMBER: &str = "objects.jsonl.gz";
const TEMPLATE: &str = "/spec/template/spec";
/// Where the built-in resources have their pod spec.
const POD_SPECS: [(&str, &str); 7] = [
    ("pods", "/spec"),
    ("replicationcontrollers", TEMPLATE),
    ("deployments.apps", TEMPLATE),
    ("statefulsets.apps", TEMPLATE),
    ("daemonsets.apps", TEMPLATE),
    ("jobs.batch", TEMPLATE),
    ("cronjobs.batch", "/spec/jobTemplate/spec/template/spec"),
];
/// Besides those of [`POD_SPECS`], the resources that say which volumes and addresses a cluster has.
const SURVEYED: [&str; 4] = ["nodes", "services", "persistentvolumes", "persistentvolumeclaims"];
/// Above the largest object, even if JSON escapes all of it.
const MAX_LINE_BYTES: u64 = 32 << 20;

/// Returns the records that refer to volumes, images and addresses. The others are never decoded all at once.
pub fn survey(snapshot: &mut clone::Source<impl Read + Seek>) -> Result<Vec<Record>> {
    let is_surveyed = |resource: &str| SURVEYED.contains(&resource) || POD_SPECS.iter().any(|(it, _)| *it == resource);
    let mut records = Vec::new();
    snapshot.export::<Error>(is_surveyed, |record| {
        records.extend(scrub(record));
        Ok(())
    })?;
    Ok(records)
}

/// Returns the number of API objects.
pub fn write(writer: &mut Writer, snapshot: &mut clone::Source<impl Read + Seek>) -> Result<usize> {
    let mut count = 0;
    writer.append(MEMBER, |out| {
        let mut out = GzEncoder::new(out, Compression::default());
        let write_line = |record| -> Result<()> {
            let Some(record) = scrub(record) else { return Ok(()) };
            count += usize::from(record.value.is_object());
            Ok(writeln!(out, "{}", serde_json::to_string(&record)?)?)
        };
        snapshot.export(|_| true, write_line)?;
        Ok(out.try_finish()?)
    })?;
    Ok(count)
}

/// Returns the records of some resources.
pub fn read(archive: &Archive, includes: impl Fn(&str) -> bool) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    for_each(archive, includes, |record| {
        records.push(record);
        Ok(())
    })?;
    Ok(records)
}

/// Decodes the records of some resources, one at a time.
pub fn for_each(
    archive: &Archive,
    includes: impl Fn(&str) -> bool,
    mut visit: impl FnMut(Record) -> Result<()>,
) -> Result<()> {
    #[derive(Deserialize)]
    struct Key {
        key: String,
    }
    archive.read(MEMBER, |input| {
        let mut input = BufReader::new(GzDecoder::new(input));
        let mut line = Vec::new();
        let mut total_bytes = 0;
        for number in 1_u64.. {
            line.clear();
            if (&mut input).take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            total_bytes += line.len() as u64;
            ensure!(
                total_bytes <= memory::total_bytes(),
                "its objects do not fit into this machine's memory of {}",
                size(memory::total_bytes())
            );
            // The parser's message may quote a Secret.
            let invalid = || format!("line {number} of {MEMBER} is invalid");
            let Key { key } = serde_json::from_slice(&line).ok().with_context(invalid)?;
            if includes(Record::resource_of(&key)) {
                let record: Record = serde_json::from_slice(&line).ok().with_context(invalid)?;
                record.validate()?;
                visit(record)?;
            }
        }
        Ok(())
    })
}

pub fn of_resource<'a>(records: &'a [Record], resource: &'a str) -> impl Iterator<Item = &'a Value> {
    records.iter().filter(move |record| record.resource() == resource).map(|record| &record.value)
}

/// Returns the images of all pods and pod templates.
pub fn image_references(records: &[Record]) -> BTreeSet<String> {
    let mut references = BTreeSet::new();
    for spec in pod_specs(records) {
        let containers = items(spec, "containers").iter().chain(items(spec, "initContainers"));
        let of_containers = containers.filter_map(|container| non_empty_str(container, "image"));
        let of_volumes = items(spec, "volumes").iter().filter_map(|it| non_empty_str(&it["image"], "reference"));
        references.extend(of_containers.chain(of_volumes).map(str::to_owned));
    }
    references
}

pub fn host_paths(records: &[Record]) -> BTreeSet<&str> {
    let volumes = pod_specs(records).flat_map(|spec| items(spec, "volumes"));
    volumes.filter_map(|volume| non_empty_str(&volume["hostPath"], "path")).collect()
}

pub fn node_addresses(records: &[Record]) -> BTreeSet<IpAddr> {
    let addresses = of_resource(records, "nodes").flat_map(|node| items(&node["status"], "addresses"));
    addresses.filter_map(|address| str_field(address, "address").parse().ok()).collect()
}

pub fn load_balancer_addresses(records: &[Record]) -> BTreeSet<IpAddr> {
    let ingresses = of_resource(records, "services").flat_map(|it| items(&it["status"]["loadBalancer"], "ingress"));
    ingresses.filter_map(|ingress| str_field(ingress, "ip").parse().ok()).collect()
}

/// Removes fields of the object at a JSON pointer, if there is one.
pub fn remove_fields(object: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(parent) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        parent.retain(|field, _| !fields.contains(&field.as_str()));
    }
}

fn pod_specs(records: &[Record]) -> impl Iterator<Item = &Value> {
    records.iter().filter_map(|record| {
        let (_, pointer) = POD_SPECS.iter().find(|(resource, _)| *resource == record.resource())?;
        record.value.pointer(pointer)
    })
}
