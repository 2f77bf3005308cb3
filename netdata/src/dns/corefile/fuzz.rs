//! Fuzzes the Corefile snippets of `coredns-custom`, and applies their rules to queries.

use ::fuzz::Target;

use super::*;

#[test]
fn fuzzed_corefiles_stay_within_their_limits() {
    ::fuzz::run(&[Target { name: "Corefiles", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let files = [
        "a.test:53, b.test {\n cache 30\n forward . 10.0.0.1 dns://[fd00::1]:5353 {\n policy sequential\n }\n}\n",
        "acl a.test {\n block\n}\nforward . tls://10.0.0.1 10.0.0.2 {\n except test\n}\nfile db test\n",
        "hosts {\n 10.0.0.1 a.test b.test # a comment\n fallthrough\n}\n",
        "rewrite continue name suffix .test .svc\nrewrite continue name substring a aa\nrewrite type AAAA A\n",
        "rewrite stop {\n name regex (.*)\\.test\\.$ {1}.svc\n answer name (.*)\\.svc {1}.test\n}\n",
        "template IN A test {\n match \"^(?P<a>\\d+)-(\\d+)\"\n answer \"{{ .Name }} 60 IN A 10.0.{{ .Group.a }}.\
         {{ index .Match 2 }}\"\n fallthrough\n}\n",
        "template ANY ANY {\n rcode NXDOMAIN\n authority \"{{ .Zone }} 60 SOA ns.test. admin.test. (1 2 3 4 5)\"\n\
         answer \"a TXT \\\"a b\\\"\" \"a SRV 1 2 80 b.test.\" \"a HTTPS 1 . alpn=h2 port=443\"\n}\n",
    ];
    files.map(Vec::from).into()
}

fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let config = Corefile::parse([("a.server", &*text), ("a.override", &*text)]);
    // The last warning counts the others.
    assert!(config.warnings.len() <= MAX_WARNINGS + 1);
    assert!(config.warnings.iter().all(|warning| warning.chars().count() <= MAX_WARNING_CHARS));
    for upstreams in config.servers.values() {
        assert!(!matches!(upstreams, Upstreams::Servers(servers) if !(1..=MAX_UPSTREAMS).contains(&servers.len())));
    }
    for name in ["a.test.", "1-2.test.", "."] {
        assert_eq!(config.upstreams(name), config.upstreams(&name.to_uppercase()));
        for kind in [RecordType::A, RecordType::AAAA] {
            let rewritten = config.apply_rules(&Name::from_ascii(name).expect("a name"), kind).rewritten;
            assert!(rewritten.is_none_or(|question| question.name.ends_with('.')));
        }
    }
}
