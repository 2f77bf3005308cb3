use super::*;

fn upstreams(config: &Corefile, name: &str) -> String {
    match config.upstreams(name) {
        Upstreams::Host => String::new(),
        Upstreams::Servers(servers) => Vec::from_iter(servers.iter().map(SocketAddr::to_string)).join(" "),
        Upstreams::Closed => "closed".to_owned(),
    }
}

#[test]
fn directive_that_cannot_be_applied_closes_only_its_zones() {
    let stub = ("stub.server", "stub.test {\nforward . 10.0.0.1\n}\nhost.test {\nforward . /etc/resolv.conf\n}");
    // The names that are closed, of `a.corp.test` and `other.test`.
    let (none, corp, both) = ([false, false], [true, false], [true, true]);
    for (file, text, expected) in [
        ("a.server", "corp.test {\nforward . tls://10.0.0.53\n}", corp),
        ("a.server", "corp.test {\nforward .\n}", corp),
        ("a.server", "corp.test {\nacl {\nblock\n}\nforward . 10.0.0.2\nforward a.corp.test 10.0.0.2\n}", corp),
        ("a.server", "corp.test {\nfile db\nforward . 10.0.0.2\n}", corp),
        ("a.server", "corp.test {\nforward . 10.0.0.2 {\nunknown\n}\n}", corp),
        ("a.server", "corp.test {\ncache\nforward . tls://10.0.0.3 10.0.0.2 {\npolicy random\n}\n}", none),
        ("a.server", "forward corp.test 10.0.0.2", corp),
        ("a.server", "acl {\nblock\n}", both),
        ("a.override", "forward . tls://10.0.0.53", both),
        ("a.override", "forward corp.test tls://10.0.0.53", corp),
        ("a.override", "forward . 10.0.0.2 {\nexcept corp.test\n}", corp),
        ("a.override", "acl Corp.test. {\nblock\n}", corp),
        ("a.override", "corp.test {\nforward . 10.0.0.2\n}", corp),
        ("a.override", "template IN A corp.test {\nanswer \"{{ .Remote }}\"\n}", corp),
        ("a.override", "rewrite stop name suffix .corp.test .svc answer value a b", corp),
        ("a.override", "hosts /etc/coredns/custom/blocked.hosts", both),
        ("a.override", "firewall query {\nblock true\n}", both),
        ("a.override", "log\nautopath @kubernetes\nrewrite ttl a 5\nhosts /etc/coredns/NodeHosts", none),
    ] {
        let config = Corefile::parse([(file, text), stub]);
        assert_eq!(
            ["a.corp.test.", "other.test."].map(|name| upstreams(&config, name) == "closed"),
            expected,
            "{text}"
        );
        assert_eq!(["a.stub.test.", "host.test."].map(|name| upstreams(&config, name)), ["10.0.0.1:53", ""], "{text}");
        assert_eq!(config.closures.len(), usize::from(expected != none), "{text}");
    }
}

#[test]
fn server_block_for_another_port_is_ignored() {
    for (text, expected) in [
        (".:5353 {\nwhoami\n}", ["", ""]),
        ("tls://corp.test {\nforward . 10.0.0.1\n}", ["", ""]),
        (".:5353, corp.test:53 {\nforward . 10.0.0.1\n}", ["10.0.0.1:53", ""]),
    ] {
        let config = Corefile::parse([("a.server", text)]);
        assert_eq!(["corp.test.", "other.test."].map(|name| upstreams(&config, name)), expected, "{text}");
        assert_eq!((config.warnings.len(), config.closures.len()), (1, 0), "{text}");
    }
}

#[test]
fn acl_also_closes_host_entries_and_rules() {
    for (directive, is_answered) in [("acl corp.test {\nblock\n}", false), ("forward . tls://10.0.0.53", true)] {
        let text = format!("{directive}\nhosts {{\n10.0.0.7 corp.test\n}}\nrewrite name corp.test a.svc");
        let config = Corefile::parse([("a.override", &*text)]);
        let rewritten = config.apply_rules(&Name::from_ascii("corp.test.").unwrap(), RecordType::A).rewritten;
        assert_eq!([config.addresses("corp.test.").is_some(), rewritten.is_some()], [is_answered; 2], "{directive}");
    }
}

#[test]
fn longest_domain_selects_upstreams() {
    let stubs = Corefile::parse([
        (
            "corp.server",
            "Corp.Example:53, 10.in-addr.arpa {\n  errors\n  cache 30\n  forward . 10.0.0.1 dns://10.0.0.2:5353 {\n    \
                 policy sequential\n  }\n  # forward . 10.9.9.9\n}\nlab.corp.example {\n  forward . fd00::1 tls://10.0.0.3\n}\n",
        ),
        ("x.server", "log\nother.example {\n  forward . /etc/resolv.conf\n}\n"),
    ]);
    let catch_all = |name: &str| Corefile::parse([(name, "forward . 9.9.9.9\nforward one.example 8.8.8.8 {\n}\n")]);
    let corp = "10.0.0.1:53 10.0.0.2:5353";
    for (stubs, name, expected) in [
        (&stubs, "corp.example.", corp),
        (&stubs, "a.B.corp.Example.", corp),
        (&stubs, "1.0.0.10.in-addr.arpa.", corp),
        (&stubs, "x.lab.corp.example.", "[fd00::1]:53"),
        (&stubs, "notcorp.example.", ""),
        (&stubs, "other.example.", ""),
        (&stubs, "example.", ""),
        (&stubs, ".", ""),
        (&catch_all("all.override"), "corp.example.", "9.9.9.9:53"),
        (&catch_all("all.override"), ".", "9.9.9.9:53"),
        (&catch_all("all.override"), "a.one.example.", "8.8.8.8:53"),
        (&catch_all("no-block.server"), "corp.example.", "closed"),
        (&Corefile::parse([("root.server", ".:53 {\n  forward . 9.9.9.9\n}")]), "corp.example.", "9.9.9.9:53"),
    ] {
        assert_eq!(upstreams(stubs, name), expected, "{name}");
    }
}

#[test]
fn parses_hosts_entries() {
    let hosts = "hosts {\n  10.0.0.1 One.example two.example\n  fd00::1 one.example\n  ttl 60\n  fallthrough\n}\n";
    let nested = format!("three.example {{\n{hosts}}}\n");
    for (file, text) in [("a.override", hosts), ("a.server", &*nested)] {
        let stubs = Corefile::parse([(file, text)]);
        for (name, expected) in
            [("one.Example.", "10.0.0.1 fd00::1"), ("two.example.", "10.0.0.1"), ("example.", ""), ("60.", "")]
        {
            let found = stubs.addresses(name).unwrap_or_default().iter().map(IpAddr::to_string);
            assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{name}");
        }
    }
}

#[test]
fn upstreams_per_domain_are_bounded() {
    let text = format!("a.example b.example {{\n forward . {}\n}}\n", "10.0.0.1 ".repeat(1000));
    assert_eq!(upstreams(&Corefile::parse([("a.server", &*text)]), "b.example").split(' ').count(), 15);
}

fn apply(text: &str, name: &str, kind: RecordType) -> RuleOutcome {
    let config = Corefile::parse([("a.override", text), ("b.server", "stub.test { forward . 10.0.0.1 }")]);
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    config.apply_rules(&Name::from_ascii(name).unwrap(), kind)
}

#[test]
fn rewrites_names_and_types() {
    let block = "rewrite stop {\n name regex (.*)\\.test\\.$ {1}.svc\n answer name (.*)\\.svc {1}.test\n}";
    for (text, name, expected) in [
        ("rewrite name a.test b.svc", "A.test.", "b.svc. AAAA"),
        ("rewrite name exact a.test b.svc", "aa.test.", ""),
        ("rewrite name suffix .test .svc answer auto", "a.test.", "a.svc. AAAA"),
        ("rewrite name suffix .test .svc", "a.stub.test.", ""),
        ("rewrite name prefix old- new-", "old-a.test.", "new-a.test. AAAA"),
        ("rewrite name substring old new", "a.old.test.", "a.new.test. AAAA"),
        (r"rewrite name regex ([\w-]+)\.test {1}x.svc", "b.a-1.test.", "a-1x.svc. AAAA"),
        (block, "a.test.", "a.svc. AAAA"),
        ("rewrite name a b\nrewrite name b c", "a.", "b. AAAA"),
        ("rewrite continue name a b\nrewrite stop type AAAA A", "a.", "b. A"),
    ] {
        let rewritten = apply(text, name, RecordType::AAAA).rewritten;
        assert_eq!(rewritten.map(|it| format!("{} {}", it.name, it.kind)).unwrap_or_default(), expected, "{text}");
    }
}

#[test]
fn templates_build_responses() {
    let text = r#"
        template IN A ip.test {
          match "^(?P<a>\d+)-(\d+)\.ip\.test\.$"
          answer "{{ .Name }} 60 IN A 10.0.{{ .Group.a }}.{{ index .Match 2 }}"
          fallthrough open.ip.test
        }
        template IN TXT {
          answer "{{.Name}} TXT \"a # b\"" # a comment
        }
        template ANY ANY gone.test {
          rcode NXDOMAIN
          authority "{{ .Zone }} 60 {{ .Class }} SOA ns.test. admin.test. (1 2 3 4 5)"
        }
        template ANY AAAA"#;
    for (name, kind, expected) in [
        ("1-2.ip.test.", RecordType::A, "NoError 1-2.ip.test. 60 IN A 10.0.1.2"),
        ("1-999.ip.test.", RecordType::A, "ServFail"),
        ("x.ip.test.", RecordType::A, "ServFail"),
        ("x.open.ip.test.", RecordType::A, ""),
        ("zip.test.", RecordType::A, ""),
        ("a.test.", RecordType::TXT, "NoError a.test. 3600 IN TXT a # b"),
        ("a.gone.test.", RecordType::MX, "NXDomain gone.test. 60 IN SOA ns.test. admin.test. 1 2 3 4 5"),
        ("a.test.", RecordType::AAAA, "NoError"),
    ] {
        let found = apply(text, name, kind).response.map(|response| {
            let records = response.answers.iter().chain(&response.authorities);
            records.fold(format!("{:?}", response.code), |text, record| format!("{text} {record}"))
        });
        assert_eq!(found.unwrap_or_default(), expected, "{name} {kind}");
    }
}

#[test]
fn warns_of_what_it_cannot_apply() {
    let (many, nested) = ("rewrite name a b\n".repeat(1025), "{ ".repeat(100_000));
    for (text, expected) in [
        ("file /etc/db", "file: this plugin is not supported"),
        ("forward . tls://10.0.0.1", r#"forward: "tls://10.0.0.1" is not supported"#),
        ("rewrite class CH IN", r#"rewrite: "class CH IN" is not supported"#),
        ("rewrite name regex ( a", r#"rewrite: invalid regular expression "(""#),
        ("template IN A {\nanswer \"a A {{ .Remote }}\"\n}", r#"template: ".Remote" is not supported"#),
        ("template IN A {\nanswer \"a A 10.0\"\n}", r#"template: invalid record "a A 10.0""#),
        (&*many, "rewrite: more than 4096 words in all rules"),
        (&*nested, "{: this plugin is not supported"),
    ] {
        let (name, defect) = expected.split_once(": ").unwrap();
        let zone = if text == many { "a." } else { "." };
        let expected = format!("a.override: {name} (SERVFAIL for {zone}): {defect}");
        assert_eq!(Corefile::parse([("a.override", text)]).warnings, [expected]);
    }
}

#[test]
fn misplaced_directives_name_the_key_suffix() {
    for (file, text, suffix) in [
        ("a.override", "corp.test:53 {\nlog\n}", ".server"),
        ("a.override", "lan {\nforward . 10.0.0.1\n}", ".server"),
        ("a.server", "rewrite name a b", ".override"),
        ("a", "hosts {\n10.0.0.1 a.test\n}", ".override"),
    ] {
        let warnings = Corefile::parse([(file, text)]).warnings;
        assert!(warnings.len() == 1 && warnings[0].ends_with(suffix), "{text}: {warnings:?}");
    }
}

#[test]
fn minor_plugins_hide_no_other_warning() {
    for (repeats, last) in [(1, "a.override: log: this plugin is not supported"), (3, "and 4 more")] {
        let text = format!("{}file db", "errors\ncache 30\nlog\n".repeat(repeats));
        let warnings = Corefile::parse([("a.override", &*text)]).warnings;
        assert_eq!(warnings[0], "a.override: file (SERVFAIL for .): this plugin is not supported");
        assert_eq!(warnings.last().map(String::as_str), Some(last));
    }
}
