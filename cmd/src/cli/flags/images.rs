//! Node flags for credential providers, image sharing and image garbage collection.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use image::{CacheSettings, CredentialProviders};
use node::{ImageSettings, image_gc::Policy};

use super::values::{bytes, duration};

#[derive(Args, Clone, Debug)]
pub struct Images {
    /// CredentialProviderConfig file, or a directory of them, with the plugins that issue registry credentials.
    #[arg(long, env = "MINIK8S_IMAGE_CREDENTIAL_PROVIDER_CONFIG", value_name = "PATH")]
    #[arg(requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins.
    #[arg(long, env = "MINIK8S_IMAGE_CREDENTIAL_PROVIDER_BIN_DIR", value_name = "DIR")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Disk usage above which unused images are removed. 100 turns this off.
    #[arg(long, env = "MINIK8S_IMAGE_GC_HIGH_THRESHOLD", value_name = "PERCENT")]
    #[arg(default_value_t = Policy::default().high_threshold_percent, value_parser = value_parser!(u8).range(..=100))]
    pub image_gc_high_threshold: u8,
    /// Disk usage at which the removal of unused images stops.
    #[arg(long, env = "MINIK8S_IMAGE_GC_LOW_THRESHOLD", value_name = "PERCENT")]
    #[arg(default_value_t = Policy::default().low_threshold_percent, value_parser = value_parser!(u8).range(..=100))]
    pub image_gc_low_threshold: u8,
    /// Minimum age of an unused image before it is removed.
    #[arg(long, env = "MINIK8S_MINIMUM_IMAGE_TTL_DURATION", value_name = "DURATION")]
    #[arg(default_value = "2m", value_parser = duration)]
    pub minimum_image_ttl_duration: Duration,
    /// Time after which an unused image is removed even if the disk has room. 0s turns this off.
    #[arg(long, env = "MINIK8S_IMAGE_MAXIMUM_GC_AGE", value_name = "DURATION")]
    #[arg(default_value = "0s", value_parser = duration)]
    pub image_maximum_gc_age: Duration,
    /// Directory of an image cache that the nodes of this machine share, and that outlives their clusters.
    #[arg(long, env = "MINIK8S_IMAGE_CACHE_DIR", value_name = "DIR")]
    pub image_cache_dir: Option<PathBuf>,
    /// Size above which the least recently used layers are removed from --image-cache-dir.
    #[arg(long, env = "MINIK8S_IMAGE_CACHE_SIZE", value_name = "SIZE", default_value = "10Gi", value_parser = bytes)]
    pub image_cache_size: usize,
    /// Do not fetch image layers from other nodes, or keep and serve copies for them.
    #[arg(long, env = "MINIK8S_DISABLE_IMAGE_SHARING")]
    pub disable_image_sharing: bool,
}

impl Images {
    /// Validates the flags, and reads the credential provider configuration.
    pub fn settings(&self) -> Result<ImageSettings> {
        let (high, low) = (self.image_gc_high_threshold, self.image_gc_low_threshold);
        ensure!(low < high, "--image-gc-low-threshold ({low}) must be less than --image-gc-high-threshold ({high})");
        let providers = match (&self.image_credential_provider_config, &self.image_credential_provider_bin_dir) {
            (Some(config), Some(bin_dir)) => CredentialProviders::load(config, bin_dir).map_err(anyhow::Error::msg)?,
            _ => CredentialProviders::default(),
        };
        let min_age = self.minimum_image_ttl_duration;
        let max_age = Some(self.image_maximum_gc_age).filter(|age| !age.is_zero());
        ensure!(
            max_age.is_none_or(|max_age| max_age > min_age),
            "--image-maximum-gc-age must be greater than --minimum-image-ttl-duration ({min_age:?})"
        );
        Ok(ImageSettings {
            credential_providers: Arc::new(providers),
            gc: Policy { high_threshold_percent: high, low_threshold_percent: low, min_age, max_age },
            cache: self
                .image_cache_dir
                .clone()
                .map(|dir| CacheSettings { dir, max_bytes: self.image_cache_size as u64 }),
            is_sharing_disabled: self.disable_image_sharing,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        images: Images,
    }

    fn settings(line: &str) -> Result<ImageSettings> {
        Command::try_parse_from(["minik8s"].into_iter().chain(line.split_whitespace()))?.images.settings()
    }

    #[test]
    fn flags_set_the_gc_policy() {
        assert_eq!(settings("").unwrap().gc, Policy::default());
        let line = "--image-gc-high-threshold=100 --image-gc-low-threshold=0 --minimum-image-ttl-duration=1h0m0s";
        let min_age = Duration::from_secs(3600);
        let expected = Policy { high_threshold_percent: 100, low_threshold_percent: 0, min_age, max_age: None };
        assert_eq!(settings(line).unwrap().gc, expected);
        assert_eq!(settings("--image-maximum-gc-age=3m").unwrap().gc.max_age, Some(Duration::from_secs(180)));
    }

    #[test]
    fn invalid_flags_are_named() {
        for (line, expected) in [
            ("--image-gc-high-threshold=101", "--image-gc-high-threshold"),
            ("--image-gc-high-threshold=80", "--image-gc-low-threshold (80) must be less"),
            ("--image-maximum-gc-age=2m", "--image-maximum-gc-age must be greater"),
            ("--minimum-image-ttl-duration=2", "--minimum-image-ttl-duration"),
            ("--image-credential-provider-config=/nonexistent", "--image-credential-provider-bin-dir"),
            (
                "--image-credential-provider-config=/nonexistent --image-credential-provider-bin-dir=/nonexistent",
                "--image-credential-provider-config /nonexistent: ",
            ),
        ] {
            let error = settings(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
