//! Fuzzes the `Accept` and `Content-Type` headers.

use ::fuzz::Target;

use super::*;

#[test]
fn fuzzed_media_types_select_only_forms_that_exist() {
    ::fuzz::run(&[Target { name: "media types", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let headers = [
        "application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/yaml; q=0.9",
        "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1, */*",
        "application/vnd.kubernetes.protobuf;as=Table",
    ];
    headers.map(Vec::from).into()
}

fn read(input: &[u8]) {
    let header = String::from_utf8_lossy(input);
    assert!(body(&header).err().is_none_or(|status| status.code == 415));
    for protobuf in [ProtobufSupport::Available, ProtobufSupport::Missing] {
        let form = response(&header, Indent::Compact, protobuf).unwrap_or(Form::JSON);
        let has_protobuf_form = protobuf == ProtobufSupport::Available && !matches!(form.shape, Shape::Table(_));
        assert!(form.format != Format::Protobuf || has_protobuf_form, "{form:?}");
        // A last choice applies only if no other does.
        assert_eq!(response(&format!("{header},*/*"), Indent::Compact, protobuf).ok(), Some(form));
    }
}
