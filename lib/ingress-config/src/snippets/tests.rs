use super::*;

fn parse(text: &str, scope: Scope) -> Result<Snippet, String> {
    super::parse(text, scope, &Skipped::new()).map_err(|cause| cause.reason.into_owned())
}

#[test]
fn skips_a_directive_only_where_it_cannot_be_carried_out() {
    let text = "if ($a) { location /b { return 403; } } deny example.org; deny all;";
    let parse = |skipped: &[&str]| super::parse(text, Scope::Path, &skipped.iter().copied().collect());
    assert_eq!(parse(&[]).expect_err("an if").skip.as_deref(), Some("if"));
    assert_eq!(parse(&["if"]).expect_err("a host name").skip.as_deref(), Some("deny"));
    let blocks = parse(&["if", "deny"]).expect("a snippet").edits.blocks;
    assert_eq!(blocks, [Block { access: vec![AccessRule { is_allowed: false, range: None }], ..Block::default() }]);
}

#[test]
fn header_name_ends_at_a_colon_or_a_space() {
    for (text, value) in [
        ("more_set_headers 'A: b: c';", "b: c"),
        ("more_set_headers 'A b: c';", "b: c"),
        ("more_set_headers A;", ""),
        ("more_clear_headers 'A: b';", ""),
    ] {
        let change = &parse(text, Scope::Path).expect(text).edits.blocks[0].response_headers[0];
        assert_eq!((change.name.as_str(), &change.value), ("a", &Template::literal(value)), "{text}");
    }
}

#[test]
fn reports_what_a_user_may_miss() {
    for (text, count) in
        [("large_client_header_buffers 4 16k;", 0), ("large_client_header_buffers 4 128k;", 1), ("sub_filter a b;", 1)]
    {
        assert_eq!(parse(text, Scope::Host).expect(text).ignored.len(), count, "{text}");
    }
}

#[test]
fn splits_words_as_nginx_does() {
    let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
    let text = "a 'b; \\'c' # d;\n ${e}#f \\.g; h{\"\";}";
    let expected = [
        Item::Directive(words(&["a", "b; 'c", "${e}#f", "\\.g"])),
        Item::BlockStart(words(&["h"])),
        Item::Directive(words(&[""])),
        Item::BlockEnd,
    ];
    assert_eq!(syntax::parse(text).expect("directives"), expected);
}

#[test]
fn accepts_what_changes_nothing() {
    let text = "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;
        proxy_http_version 1.1; proxy_read_timeout 1h; gzip_types text/css;
        location = /robots.txt { access_log off; }";
    assert!(parse(text, Scope::Host).expect("a snippet").edits.is_empty());
}

#[test]
fn error_names_the_directive() {
    for (text, expected) in [
        ("gzip on; auth_basic a;", r#"has the directive "auth_basic", which minik8s does not implement"#),
        ("if ($host = a) { return 403; }", r#"directive "if""#),
        ("location /a { location /b { deny all; } }", r#"directive "location""#),
        ("location /a { proxy_pass http://other; }", r#"directive "proxy_pass""#),
        ("location /a { client_max_body_size 1k; }", r#"directive "client_max_body_size""#),
        ("location ~ ^/(?!a) { deny all; }", "which is not an RE2 regular expression"),
        ("deny example.org;", r#""deny", which needs an address"#),
        ("return 101;", "needs a status code"),
        ("add_header A $ssl_client_cert;", r#"cannot have the variable "$ssl_client_cert""#),
        ("proxy_set_header A $1;", r#"cannot have the variable "$1""#),
        ("add_header A 'b\\r\\nC: d';", "has a control character"),
        ("more_set_headers 'Content-Length: 1';", "changes how a message is framed"),
        ("more_set_headers -s 404 'A: b';", "cannot have options"),
        ("proxy_set_header X_Real_IP $http_a;", "cannot change the client's address"),
        ("deny all", "lacks a ;"),
        ("location /a { deny all;", "lacks a }"),
        ("} deny all;", "has a } without a block"),
        ("add_header A 'b;", "lacks a closing quote"),
    ] {
        let error = parse(text, Scope::Path).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
    assert!(parse("return 200;", Scope::AuthRequest).is_err());
}
