//! Generates the messages of the kubelet plugin APIs and of gRPC probes from `proto/`.

const FILES: [&str; 7] = [
    "csi.proto",
    "device_plugin.proto",
    "dra.proto",
    "dra_health.proto",
    "health.proto",
    "plugin_registration.proto",
    "pod_resources.proto",
];
/// These carry Secrets and service account tokens. They do not implement `Debug`, so they cannot be logged.
const SECRET_MESSAGES: [&str; 3] =
    [".csi.v1.NodeStageVolumeRequest", ".csi.v1.NodePublishVolumeRequest", ".csi.v1.NodeExpandVolumeRequest"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut descriptors = protox::compile(FILES, ["proto"])?;
    // prost would turn `deviceIDs` into `device_i_ds`. Field names are not part of the encoding.
    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        field.name = Some(field.name().replace("IDs", "_ids"));
    }
    prost_build::Config::new().btree_map(["."]).skip_debug(SECRET_MESSAGES).compile_fds(descriptors)?;
    Ok(())
}
