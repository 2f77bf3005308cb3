//! OCI and Docker manifests, indexes and image configs.

use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::{ImageConfig, go_json, is_digest};

/// The maximum nesting of indexes.
pub(super) const MAX_INDEX_DEPTH: usize = 3;

/// A manifest or an index of manifests.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Manifest {
    schema_version: u32,
    pub config: Option<Descriptor>,
    pub layers: Vec<Descriptor>,
    pub manifests: Vec<Descriptor>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Descriptor {
    pub(super) media_type: String,
    pub digest: String,
    pub size: u64,
    pub platform: Option<Platform>,
    pub annotations: std::collections::BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Platform {
    pub os: String,
    pub architecture: String,
    /// The architecture variant, such as `v3`.
    pub variant: String,
}

/// A layer as described by the manifest and config.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub digest: String,
    /// Compressed bytes.
    pub size: u64,
    /// The digest of the uncompressed archive, from the image's configuration.
    pub diff_id: Option<String>,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Archive,
    /// One file of an OCI artifact. The same blob may have other names elsewhere, so the unpacked layer gets its own
    /// digest.
    File {
        blob: String,
        name: String,
    },
}

impl Layer {
    /// Returns the blob's digest in the registry.
    pub fn blob(&self) -> &str {
        match &self.content {
            Content::Archive => &self.digest,
            Content::File { blob, .. } => blob,
        }
    }
}

/// The image's configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ConfigFile {
    architecture: String,
    config: Option<Config>,
    rootfs: Option<RootFs>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RootFs {
    diff_ids: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Config {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
    /// A set, written as an object with empty values.
    volumes: Option<std::collections::BTreeMap<String, serde::de::IgnoredAny>>,
}

/// overlayfs stacks at most 500 directories. Two are reserved: one for the fix-up layer of implicit directories, and
/// one for mounting the image as a volume.
const MAX_LAYERS: usize = 498;

fn check_layer_count(layers: &[Descriptor]) -> Result<(), String> {
    if layers.len() > MAX_LAYERS { Err(format!("it has more than {MAX_LAYERS} layers")) } else { Ok(()) }
}

/// Go's name for an architecture. Some build tools write the kernel's or Debian's, and containerd accepts those.
fn normalize_architecture(architecture: &str) -> String {
    let name = architecture.to_ascii_lowercase();
    match name.as_str() {
        "x86_64" | "x86-64" => "amd64",
        "i386" => "386",
        "aarch64" => "arm64",
        "armhf" | "armel" => "arm",
        other => other,
    }
    .to_owned()
}

/// Returns the host's OCI architecture and the 32-bit one that it can also run.
fn architectures() -> &'static [&'static str] {
    match std::env::consts::ARCH {
        "x86_64" => &["amd64", "386"],
        "aarch64" => &["arm64", "arm"],
        _ => &[std::env::consts::ARCH],
    }
}

/// Ranks a platform, lowest best. Returns `None` if it cannot run here.
fn rank(platform: &Platform, architectures: &[&str]) -> Option<(usize, i32)> {
    let architecture = normalize_architecture(&platform.architecture);
    let preference = architectures.iter().position(|supported| *supported == architecture);
    let is_linux = platform.os.is_empty() || platform.os.eq_ignore_ascii_case("linux");
    let version = i32::from(platform.variant.trim_start_matches('v').parse::<u16>().unwrap_or(0));
    // Prefer the lowest variant of the native architecture, which every CPU runs, and the highest of the 32-bit one.
    preference.filter(|_| is_linux).map(|preference| (preference, if preference == 0 { version } else { -version }))
}

/// Config media types of runnable images. Any other type is an artifact.
const CONFIG_MEDIA_TYPES: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
/// Annotations for an artifact file's name, and for whether it is a packed directory.
const TITLE_ANNOTATION: &str = "org.opencontainers.image.title";
const UNPACK_ANNOTATION: &str = "io.deis.oras.content.unpack";

impl Descriptor {
    /// Whether it names a platform that the host runs natively.
    pub fn is_for_host(&self) -> bool {
        self.platform.as_ref().is_some_and(|platform| rank(platform, architectures()).is_some())
    }

    /// Whether this may be an image config.
    pub fn is_config(&self) -> bool {
        self.media_type.is_empty() || CONFIG_MEDIA_TYPES.contains(&self.media_type.as_str())
    }

    /// Converts an artifact layer to a named file, or to an archive to unpack.
    fn artifact_layer(&self) -> Option<Layer> {
        let is_archive = ["tar", "tar+gzip", "tar+zstd"].iter().any(|suffix| self.media_type.ends_with(suffix));
        let is_packed = self.annotations.get(UNPACK_ANNOTATION).is_some_and(|unpack| unpack == "true");
        let layer = Layer { digest: self.digest.clone(), size: self.size, diff_id: None, content: Content::Archive };
        match self.annotations.get(TITLE_ANNOTATION) {
            Some(name) if !is_packed => {
                let digest =
                    format!("sha256:{}", hex::encode(Sha256::digest(format!("{} called {name}", self.digest))));
                let content = Content::File { blob: self.digest.clone(), name: name.clone() };
                Some(Layer { digest, content, ..layer })
            }
            _ => (is_packed || is_archive).then_some(layer),
        }
    }
}

/// Returns the layers of an artifact mounted as a volume.
pub(super) fn artifact_layers(descriptors: &[Descriptor]) -> Result<Vec<Layer>, String> {
    let layers: Vec<Layer> = descriptors.iter().filter_map(Descriptor::artifact_layer).collect();
    if layers.is_empty() { Err("it is an artifact without any named file".to_owned()) } else { Ok(layers) }
}

impl Manifest {
    pub fn parse(bytes: &[u8]) -> Result<Manifest, String> {
        if bytes.trim_ascii_start().starts_with(b"<") {
            return Err("got a web page instead of a manifest; the host is not a registry".to_owned());
        }
        let manifest: Manifest = go_json::from_slice(bytes).map_err(|e| format!("the manifest is malformed: {e}"))?;
        match manifest.schema_version {
            1 => Err("manifest schema version 1 is no longer supported; push the image again".to_owned()),
            _ => Ok(manifest),
        }
    }

    /// Selects the manifest for this host from an index.
    pub fn select_for_host(&self) -> Result<&Descriptor, String> {
        let ranked = |d: &Descriptor| match &d.platform {
            Some(platform) => rank(platform, architectures()),
            None => Some((0, 0)),
        };
        let runnable = self.manifests.iter().filter_map(|d| Some((ranked(d)?, d)));
        let found = runnable.min_by_key(|(rank, _)| *rank).map(|(_, d)| d).filter(|d| is_digest(&d.digest));
        found.ok_or_else(|| format!("no manifest for linux/{}", architectures()[0]))
    }

    /// Returns the validated config and layer descriptors.
    pub fn config_and_layers(&self) -> Result<(&Descriptor, &[Descriptor]), String> {
        let config = self.config.as_ref().ok_or("the manifest has no config")?;
        check_layer_count(&self.layers)?;
        match self.layers.iter().chain([config]).find(|d| !is_digest(&d.digest)) {
            Some(bad) => Err(format!("\"{}\" is not a valid sha256 digest", bad.digest)),
            None => Ok((config, &self.layers)),
        }
    }
}

impl ConfigFile {
    pub fn parse(bytes: &[u8]) -> Result<ConfigFile, String> {
        go_json::from_slice(bytes).map_err(|e| format!("the image's configuration is malformed: {e}"))
    }

    /// Returns `None` for a document that is not an image's configuration.
    pub fn diff_ids(&self) -> Option<&[String]> {
        self.rootfs.as_ref().map(|rootfs| rootfs.diff_ids.as_slice())
    }

    /// Whether the config lists none of these layers, as for an artifact.
    pub fn is_artifact(&self, descriptors: &[Descriptor]) -> bool {
        self.diff_ids().is_none_or(<[String]>::is_empty) && !descriptors.is_empty()
    }

    /// Layers with the digests they must unpack to.
    pub fn layers(&self, descriptors: &[Descriptor]) -> Result<Vec<Layer>, String> {
        check_layer_count(descriptors)?;
        // Even without layers, or a manifest could give its image any ID: that of a document that it does not supply, or
        // the digest of another manifest.
        let Some(ids) = self.diff_ids().filter(|_| !self.is_artifact(descriptors)) else {
            return Err("not a container image: its config lists no layers".to_owned());
        };
        if ids.len() != descriptors.len() {
            return Err(format!("its manifest has {} layers and its configuration {}", descriptors.len(), ids.len()));
        }
        let layer = |(d, id): (&Descriptor, &String)| Layer {
            digest: d.digest.clone(),
            size: d.size,
            diff_id: Some(id.clone()),
            content: Content::Archive,
        };
        Ok(descriptors.iter().zip(ids).map(layer).collect())
    }

    pub fn config(self) -> ImageConfig {
        let config = self.config.unwrap_or_default();
        let is_foreign = |name: &String| !name.is_empty() && !architectures().contains(&name.as_str());
        ImageConfig {
            foreign_architecture: Some(normalize_architecture(&self.architecture)).filter(is_foreign),
            entrypoint: config.entrypoint.unwrap_or_default(),
            cmd: config.cmd.unwrap_or_default(),
            env: config.env.unwrap_or_default(),
            working_dir: config.working_dir.unwrap_or_default(),
            user: config.user.unwrap_or_default(),
            stop_signal: config.stop_signal.unwrap_or_default(),
            volumes: Some(config.volumes.unwrap_or_default().into_keys().collect()),
            artifact: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_best_runnable_platform() {
        let platform = |text: &str| {
            let mut parts = text.split('/').map(str::to_owned);
            let mut next = || parts.next().unwrap_or_default();
            Platform { os: next(), architecture: next(), variant: next() }
        };
        for (architectures, offered, expected_index) in [
            (["amd64", "386"], &["unknown/unknown", "linux/amd64/v3", "linux/386", "linux/amd64"][..], 3),
            (["amd64", "386"], &["windows/amd64", "linux/386"], 1),
            (["arm64", "arm"], &["linux/arm/v6", "linux/arm/v7", "linux/amd64"], 1),
            (["arm64", "arm"], &["linux/arm/v7", "linux/arm64/v8"], 1),
        ] {
            let ranks =
                offered.iter().enumerate().filter_map(|(n, text)| Some((rank(&platform(text), &architectures)?, n)));
            assert_eq!(ranks.min().map(|(_, n)| n), Some(expected_index), "{offered:?}");
        }
        assert_eq!(rank(&platform("linux/arm64"), &["amd64", "386"]), None);
    }

    #[test]
    fn artifacts_have_files_and_archives() {
        let layers = |text: serde_json::Value| -> Vec<Descriptor> { serde_json::from_value(text).expect("layers") };
        let [a, b] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
        let descriptors = serde_json::json!([
            {"digest": a, "size": 3, "mediaType": "text/plain", "annotations": {TITLE_ANNOTATION: "notes/a.txt"}},
            {"digest": a, "size": 3, "mediaType": "text/plain", "annotations": {TITLE_ANNOTATION: "b.txt"}},
            {"digest": b, "size": 9, "mediaType": "application/vnd.oci.image.layer.v1.tar+gzip",
                "annotations": {TITLE_ANNOTATION: "dir", UNPACK_ANNOTATION: "true"}},
            {"digest": b, "size": 9, "mediaType": "application/vnd.cncf.helm.chart.content.v1.tar+gzip"},
            {"digest": a, "size": 2, "mediaType": "application/vnd.oci.empty.v1+json"},
        ]);
        let found = artifact_layers(&layers(descriptors)).expect("an artifact");
        let blobs: Vec<_> = found.iter().map(|layer| (layer.blob(), &layer.content)).collect();
        let file = |name: &str| Content::File { blob: a.clone(), name: name.to_owned() };
        let (first, second) = (file("notes/a.txt"), file("b.txt"));
        let archive = (b.as_str(), &Content::Archive);
        assert_eq!(blobs, [(a.as_str(), &first), (a.as_str(), &second), archive, archive]);
        assert!(found[0].digest != found[1].digest && is_digest(&found[0].digest));
        assert!(artifact_layers(&layers(serde_json::json!([{"digest": a, "size": 2}]))).is_err());
    }

    #[test]
    fn explains_non_image_documents() {
        for (text, expected) in [
            ("\n<!doctype html>", "web page"),
            ("{\"schemaVersion\": 1, \"fsLayers\": []}", "schema version 1"),
            ("{", "malformed"),
        ] {
            let error = Manifest::parse(text.as_bytes()).expect_err("not a valid manifest");
            assert!(error.contains(expected), "{error}");
        }
        let error = ConfigFile::parse(b"{}").and_then(|file| file.layers(&[Descriptor::default()]));
        assert!(error.expect_err("an artifact").contains("not a container image"));
    }

    #[test]
    fn config_keys_match_as_in_go() {
        for config in [
            r#"{"config": {"cmd": ["id"], "user": "1000"}}"#,
            r#"{"CONFIG": {"CMD": ["id"], "USER": "1000", "Env": null, "Volumes": null}, "rootfs": null}"#,
            r#"{"config": {"Cmd": ["id"], "uſer": "1000"}, "architecture": null, "RootFS": {"diff_ids": null}}"#,
            r#"{"config": {"user": "0", "User": "1000", "USER": null, "Cmd": ["x"], "Cmd": ["id"]}}"#,
            r#"{"config": {"User": "1000"}, "Config": {"Cmd": ["id"]}}"#,
        ] {
            let parsed = ConfigFile::parse(config.as_bytes()).expect(config).config();
            assert_eq!((parsed.user.as_str(), parsed.cmd), ("1000", vec!["id".to_owned()]), "{config}");
        }
        let volumes = ConfigFile::parse(br#"{"config": {"volumes": {"/Data": {}, "/b": null}}}"#).expect("volumes");
        assert_eq!(volumes.config().volumes, Some(vec!["/Data".to_owned(), "/b".to_owned()]));
        assert!(ConfigFile::parse(br#"{"config": {"user": 1000}}"#).expect_err("a number").contains("User"));
    }

    #[test]
    fn manifest_keys_match_as_in_go() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let descriptor = serde_json::json!({"Digest": digest, "SIZE": 3, "annotations": null, "mediatype": null});
        let image = serde_json::json!({"Config": descriptor, "Layers": [descriptor], "manifests": null});
        let image = Manifest::parse(image.to_string().as_bytes()).expect("a manifest");
        assert_eq!(image.config_and_layers().map(|(config, layers)| (config.size, layers.len())), Ok((3, 1)));
        let other = serde_json::json!({"digest": "other", "Platform": {"OS": "windows", "Architecture": "amd64"}});
        let index = serde_json::json!({"Manifests": [other, descriptor], "layers": null});
        let index = Manifest::parse(index.to_string().as_bytes()).expect("an index");
        assert_eq!(index.select_for_host().map(|chosen| chosen.size), Ok(3));
    }

    #[test]
    fn architecture_aliases_are_recognized() {
        for (alias, name) in
            [("x86_64", "amd64"), ("X86-64", "amd64"), ("aarch64", "arm64"), ("i386", "386"), ("armhf", "arm")]
        {
            let platform = Platform { os: "Linux".to_owned(), architecture: alias.to_owned(), variant: String::new() };
            assert!(rank(&platform, &[name]).is_some(), "{alias}");
        }
        let config =
            |architecture: &str| ConfigFile::parse(format!(r#"{{"architecture": "{architecture}"}}"#).as_bytes());
        let foreign = |name| config(name).expect("a configuration").config().foreign_architecture;
        assert_eq!([std::env::consts::ARCH, "mips"].map(foreign), [None, Some("mips".to_owned())]);
    }

    #[test]
    fn layer_limit_applies_to_archives_too() {
        let file = ConfigFile { rootfs: Some(RootFs { diff_ids: vec![String::new(); 499] }), ..ConfigFile::default() };
        let error = file.layers(&vec![Descriptor::default(); 499]).map(drop).expect_err("too many");
        assert!(error.contains("more than 498 layers"), "{error}");
    }

    #[test]
    fn rejects_endless_lists() {
        let text = format!(r#"{{"manifests": [{}{{}}]}}"#, "{},".repeat(go_json::MAX_LIST_ITEMS));
        assert!(Manifest::parse(text.as_bytes()).expect_err("too long").contains("manifests has more than"));
    }
}
