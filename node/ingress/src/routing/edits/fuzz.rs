//! Fuzzes snippets, from their text to what they do to a request.

use ::fuzz::Target;
use http::Request;
use ingress_config::Annotations;
use serde_json::{from_value, json};

use super::*;

#[test]
fn fuzzed_snippets_never_lift_a_denial() {
    ::fuzz::run(&[Target { name: "ingress snippets", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let samples = [
        "more_set_headers 'A: b' \"C: $host${uri}\"; add_header D $http_e always; proxy_hide_header F; # comment\n",
        "auth_request_set $user $upstream_http_x_user; proxy_set_header X-User $user; more_clear_input_headers G;",
        r"rewrite ^/old/(.*)\.html$ /new/$1?page=$1? last; rewrite ^ $scheme://b.test$request_uri permanent;",
        "rewrite (?i)/OLD /x; rewrite ^/x /$args break; client_max_body_size 1m; gzip on;",
        "location ~* ^/(o.d) { allow 10.0.0.0/8; deny all; return 302 /$1; } location = /a { return 200 'b\\n'; }",
    ];
    samples.map(|sample| sample.as_bytes().to_vec()).into()
}

fn read(input: &[u8]) {
    // The second client is denied, whatever follows.
    let text = format!("deny 192.0.2.2; {}", String::from_utf8_lossy(input));
    let ingress = json!({"metadata": {"annotations": {"nginx.ingress.kubernetes.io/configuration-snippet": text}}});
    let settings = Annotations::of(&from_value(ingress).expect("an Ingress"));
    if settings.is_refused() {
        return;
    }
    let Some(edits) = CompiledEdits::new(settings.edits, "n", &mut Patterns::default()) else { return };
    let (rule, matched) = (Rule { edits: vec![edits.into()], ..Rule::default() }, Path::Prefix(String::new()));
    let (mut parts, ()) = Request::get("/old/a%0d%0A%3f.html?b").body(()).expect("a request").into_parts();
    let context = RequestContext {
        parts: &parts,
        host: "a.test",
        port: 80,
        https_port: 443,
        is_secure: false,
        matched: &matched,
    };
    let denied = Editor::new(&parts.uri, [192, 0, 2, 2].into()).run(&rule, &context);
    assert!(!matches!(denied, Ok(Outcome::Forward)), "the denial is lifted");

    let mut editor = Editor::new(&parts.uri, [192, 0, 2, 1].into());
    let _ = (editor.run(&rule, &context), editor.response_changes(&context));
    if let Ok(edits) = editor.request_edits(&context) {
        edits.apply(&mut parts, &[], &matched).expect("no filter fails");
        assert!(parts.uri.authority().is_none(), "a rewrite changed the host: {}", parts.uri);
        assert!(!parts.headers.contains_key(header::CONTENT_LENGTH), "a snippet changed the framing");
    }
}
