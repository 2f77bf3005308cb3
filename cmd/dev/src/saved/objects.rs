//! The member that has the API objects, and what they refer to.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    net::IpAddr,
};

use api::json::{items, non_empty_str, str_field};
use apiserver::clone::Record;
use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use reporting::{Context, Error, Result};
use serde_json::Value;

use super::archive::{Archive, Writer};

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

pub fn write(writer: &mut Writer, records: &[Record]) -> Result<()> {
    writer.append(MEMBER, |out| {
        let mut out = GzEncoder::new(out, Compression::default());
        for record in records {
            writeln!(out, "{}", serde_json::to_string(record)?)?;
        }
        Ok(out.try_finish()?)
    })
}

pub fn read(archive: &Archive) -> Result<Vec<Record>> {
    archive.read(MEMBER, |input| {
        let mut records = Vec::new();
        for line in BufReader::new(GzDecoder::new(input).take(store::DEFAULT_QUOTA_BYTES as u64)).lines() {
            // The parser's message may quote a Secret.
            let record: Option<Record> = serde_json::from_str(&line?).ok();
            let record = record.with_context(|| format!("line {} of {MEMBER} is invalid", records.len() + 1))?;
            record.validate().map_err(Error::library)?;
            records.push(record);
        }
        Ok(records)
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
