//! What a support bundle keeps of an object.

use doctor::redact::Redactor;
use serde_json::Value;

#[test]
fn keeps_names_and_removes_free_text() {
    for yaml in [
        "metadata: {name: web, labels: {app: web}, annotations: {name: SECRET, labels: SECRET}}",
        "containers: [{image: nginx, command: [SECRET], args: [SECRET], env: [{name: A, value: SECRET}]}]",
        "httpGet: {port: 80, path: SECRET, httpHeaders: [{name: Authorization, value: SECRET}]}",
        "{data: {key: SECRET}, parameters: {host: SECRET}, mountOptions: [SECRET]}",
        "csi: {driver: smb, volumeHandle: SECRET, volumeAttributes: {name: SECRET}}",
        "clientConfig: {url: SECRET}",
        "terminated: {reason: Error, exitCode: 1, message: SECRET}",
        "{reason: FailedScheduling, message: Insufficient cpu}",
        "status: {fieldOfALaterRelease: SECRET}",
    ] {
        let parse = |text: &str| serde_saphyr::from_str::<Value>(text).expect("YAML");
        let mut object = parse(yaml);
        Redactor::default().redact(&mut object);
        assert_eq!(object, parse(&yaml.replace("SECRET", "REDACTED")));
    }
}
