//! Fuzzes the pages that a pod serves through the proxy.

use ::fuzz::Target;

use super::*;

const PREFIX: &str = "/x/proxy";

#[test]
fn fuzzed_pages_change_only_in_their_links() {
    ::fuzz::run(&[Target { name: "proxied pages", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let pages = [
        "<!doctype html><a class=b HREF =\r\n'/a/?b=c&amp;d'>/a</a href=\"/a\"><img src=/a.png alt=\"/b\"/>",
        "<form action=\"&#47;a/b\" action=/c><a href=\"//h/a\" cite=/x/proxy/a data>\u{e9}",
        "<script src=/a>let a = '<a href=\"/a\">';</script><!-- <a href=\"/a\"> --><title><a href=/a></title>",
    ];
    pages.map(Vec::from).into()
}

fn read(page: &[u8]) {
    let mut expected = attributes(page);
    for (name, value) in &mut expected {
        let link = str::from_utf8(value).ok().and_then(|value| prefixed(value, PREFIX));
        if let Some(link) = link.filter(|_| URL_ATTRIBUTES.contains(&name.as_slice())) {
            *value = link.into_bytes();
        }
    }
    let rewritten = rewrite(page, PREFIX);
    assert!(attributes(&rewritten) == expected, "rewritten to {rewritten:?}");
    let without_prefix = |page: &[u8]| String::from_utf8_lossy(page).replace(PREFIX, "");
    assert_eq!(without_prefix(&rewritten), without_prefix(page));
}

/// Returns the names and values in all start tags.
fn attributes(page: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut emitter = DefaultEmitter::<usize>::new_with_span();
    emitter.naively_switch_states(true);
    let mut attributes = Vec::new();
    for token in Tokenizer::new_with_emitter(page, emitter) {
        let token: Result<Token<usize>, Infallible> = token;
        if let Ok(Token::StartTag(tag)) = token {
            attributes.extend(tag.attributes.iter().map(|(name, value)| (name.to_vec(), value.to_vec())));
        }
    }
    attributes
}
