//! Generates the etcd API's messages from `proto/`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut descriptors = protox::compile(["rpc.proto", "health.proto"], ["proto"])?;
    // prost would turn `peerURLs` into `peer_ur_ls`. Field names are not part of the encoding.
    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    for field in messages.flat_map(|message| &mut message.field) {
        field.name = Some(field.name().replace("URLs", "_urls"));
    }
    // With `Bytes`, keys and values pass between messages and the store without a copy.
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
