//! The Container Device Interface (CDI): resolves `vendor.com/class=name` to container edits from drivers' spec files.
//! <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use super::Edits;

/// Spec directories; later ones take precedence.
const DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// A spec for eight GPUs is about 50 KB.
const MAX_SPEC_BYTES: u64 = 8 << 20;

/// A CDI spec file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    /// Edits common to all its devices.
    container_edits: Edits,
    /// The index of its directory in [`DIRS`]; the higher one wins.
    #[serde(skip)]
    rank: usize,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Device {
    name: String,
    container_edits: Edits,
}

/// Resolves devices to edits using the current spec files.
pub fn edits(names: &BTreeSet<String>) -> Result<Edits, String> {
    match names.is_empty() {
        true => Ok(Edits::default()),
        false => resolve(&read(&DIRS.map(Path::new)), names),
    }
}

/// Reads all specs, skipping broken files.
fn read(dirs: &[&Path]) -> Vec<Spec> {
    let mut specs = Vec::new();
    for (rank, dir) in dirs.iter().enumerate() {
        let is_spec = |path: &PathBuf| input::has_extension(path, &["json", "yaml"]);
        let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut paths: Vec<PathBuf> = entries.filter(is_spec).collect();
        paths.sort();
        for path in paths {
            let text = input::read_at_most(&path, MAX_SPEC_BYTES).map_err(|error| error.to_string());
            let spec = text.and_then(|text| parse(&text));
            match spec {
                Ok(spec) => specs.push(Spec { rank, ..spec }),
                Err(error) => tracing::warn!(path = %path.display(), error, "failed to read CDI spec"),
            }
        }
    }
    specs
}

fn parse(text: &str) -> Result<Spec, String> {
    input::document(text).and_then(|document| document.deserialize()).map_err(|error| error.to_string())
}

fn resolve(specs: &[Spec], names: &BTreeSet<String>) -> Result<Edits, String> {
    let (mut edits, mut used) = (Edits::default(), BTreeSet::new());
    for name in names {
        let (kind, device) = name.split_once('=').ok_or_else(|| format!("{name:?} is not a valid CDI device name"))?;
        let specs_of_kind = specs.iter().enumerate().filter(|(_, spec)| spec.kind == kind);
        let matches = specs_of_kind
            .flat_map(|(spec_index, spec)| spec.devices.iter().map(move |found| (spec.rank, spec_index, found)));
        let matches: Vec<_> = matches.filter(|(.., found)| found.name == device).collect();
        let top_rank = matches.iter().map(|(rank, ..)| *rank).max();
        let mut top_matches = matches.into_iter().filter(|(rank, ..)| Some(*rank) == top_rank);
        let (spec_index, device) = match (top_matches.next(), top_matches.next()) {
            (Some((_, spec_index, device)), None) => (spec_index, device),
            (None, _) => return Err(format!("unresolvable CDI devices {name}")),
            (Some(_), Some(_)) => return Err(format!("conflicting files describe CDI device {name}")),
        };
        if used.insert(spec_index) {
            edits.extend(specs[spec_index].container_edits.clone());
        }
        edits.extend(device.container_edits.clone());
    }
    Ok(edits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_found_by_name() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (etc, run) = (tmp.path().join("etc"), tmp.path().join("run"));
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().expect("a directory")).expect("made");
            fs::write(path, text).expect("written");
        };
        let device =
            |name: &str, env: &str| format!("{{name: '{name}', containerEdits: {{env: [{env}], mounts: null}}}}");
        let spec = |devices: &[String]| {
            let devices = devices.join(", ");
            format!("{{cdiVersion: 0.6.0, kind: v.com/gpu, containerEdits: {{env: [ALL=1]}}, devices: [{devices}]}}")
        };
        write(etc.join("a.yaml"), &spec(&[device("0", "A=0"), device("1", "A=1"), device("2", "A=2")]));
        write(etc.join("b.json"), r#"{"kind": "v.com/gpu", "devices": [{"name": "2"}]}"#);
        write(etc.join("c.yaml"), "{");
        write(run.join("a.yaml"), &spec(&[device("1", "A=new")]));
        let specs = read(&[&etc, &run, Path::new("/nowhere")]);
        let env = |names: &[&str]| {
            let names = names.iter().map(|name| format!("v.com/{name}")).collect();
            resolve(&specs, &names).map(|edits| edits.env.join(" "))
        };
        for (names, expected) in [
            (vec!["gpu=0"], Ok("ALL=1 A=0")),
            (vec!["gpu=1"], Ok("ALL=1 A=new")),
            (vec!["gpu=0", "gpu=1"], Ok("ALL=1 A=0 ALL=1 A=new")),
            (vec!["gpu=2"], Err("conflicting files describe CDI device v.com/gpu=2")),
            (vec!["gpu=0", "nic=0"], Err("unresolvable CDI devices v.com/nic=0")),
            (vec!["gpu"], Err("\"v.com/gpu\" is not a valid CDI device name")),
        ] {
            assert_eq!(env(&names), expected.map(str::to_owned).map_err(str::to_owned), "{names:?}");
        }
    }
}
