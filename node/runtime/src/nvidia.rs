//! The `nvidia` runtime handler: selects CDI devices by `NVIDIA_VISIBLE_DEVICES`, as NVIDIA's runtime does in its CDI
//! mode. Pure.

use std::collections::BTreeSet;

use image::ImageConfig;

use super::ContainerSpec;

pub const HANDLER: &str = "nvidia";

const VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";
/// The kind that `nvidia-ctk cdi generate` writes.
const DEFAULT_KIND: &str = "nvidia.com/gpu";

/// Returns the CDI names of the devices that a container's environment selects.
pub fn requested_devices(spec: &ContainerSpec, image: &ImageConfig) -> Result<BTreeSet<String>, String> {
    let image_env = image.env.iter().filter_map(|entry| entry.split_once('='));
    let pod_env = spec.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    // A device plugin that assigns CDI devices itself sets the variable to `void` in their edits.
    let device_env = spec.edits.env.iter().filter_map(|entry| entry.split_once('='));
    let value = image_env.chain(pod_env).chain(device_env).rfind(|(name, _)| *name == VARIABLE);
    let devices = value.into_iter().flat_map(|(_, value)| value.split(',')).map(str::trim);
    devices.filter(|device| !matches!(*device, "" | "none" | "void")).map(cdi_name).collect()
}

fn cdi_name(device: &str) -> Result<String, String> {
    match device.split_once('/').filter(|_| device.contains('=')) {
        None => Ok(format!("{DEFAULT_KIND}={device}")),
        Some((vendor, _)) if vendor == "nvidia.com" || vendor.ends_with(".nvidia.com") => Ok(device.to_owned()),
        Some(_) => Err(format!("{VARIABLE} may name only CDI devices of the vendor nvidia.com")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_definition_of_the_variable_selects_devices() {
        for (image, pod, edits, expected) in [
            (None, None, None, Some("")),
            (Some("all"), None, None, Some("nvidia.com/gpu=all")),
            (Some("all"), Some("0, GPU-1f"), None, Some("nvidia.com/gpu=0 nvidia.com/gpu=GPU-1f")),
            (Some("all"), Some("none"), None, Some("")),
            (Some("all"), None, Some("void"), Some("")),
            (None, Some("management.nvidia.com/gpu=all"), None, Some("management.nvidia.com/gpu=all")),
            (None, Some("example.com/disk=0"), None, None),
        ] {
            let entries = |value: Option<&str>| value.map(|value| format!("{VARIABLE}={value}")).into_iter().collect();
            let mut spec = ContainerSpec::default();
            spec.env.extend(pod.map(|value| (VARIABLE.to_owned(), value.to_owned())));
            spec.edits.env = entries(edits);
            let devices = requested_devices(&spec, &ImageConfig { env: entries(image), ..Default::default() });
            let devices = devices.ok().map(|names| Vec::from_iter(names).join(" "));
            assert_eq!(devices.as_deref(), expected, "{image:?} {pod:?} {edits:?}");
        }
    }
}
