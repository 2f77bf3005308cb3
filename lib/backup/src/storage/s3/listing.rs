//! Prepares the XML of a listing for `object_store`. Pure.
//!
//! The library takes any document, such as a login page, for an empty listing. It also fails a whole listing on one key
//! that is not a plain path.

use object_store::path::Path;
use quick_xml::{Reader, escape::unescape, events::Event};

/// Returns `None` unless this is a page of ListObjectsV2. Drops folder markers, and the keys that we never write.
pub fn sanitize(body: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let mut rest = element(&text, "ListBucketResult")?;
    let has_token = element(rest, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    if element(rest, "IsTruncated") == Some("true") && !has_token {
        return None;
    }
    let mut page = "<ListBucketResult>".to_owned();
    while let Some(Found { before, content, after }) = find(rest, "Contents") {
        page += before;
        if element(content, "Key").is_none_or(is_plain_path) {
            page.extend(["<Contents>", content, "</Contents>"]);
        }
        rest = after;
    }
    Some(page + rest + "</ListBucketResult>")
}

/// The content of the first element with this name, still escaped.
pub fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    find(xml, name).map(|found| found.content)
}

/// The content of an element, and the text around its tags.
struct Found<'a> {
    before: &'a str,
    content: &'a str,
    after: &'a str,
}

fn find<'a>(xml: &'a str, name: &str) -> Option<Found<'a>> {
    // The reader's positions do not count a byte order mark.
    let xml = xml.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    loop {
        let before = xml.get(..reader.buffer_position() as usize)?;
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.local_name().as_ref() == name => {
                let span = reader.read_to_end(tag.name()).ok()?;
                let content = xml.get(span.start as usize..span.end as usize)?;
                return Some(Found { before, content, after: xml.get(reader.buffer_position() as usize..)? });
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

fn is_plain_path(escaped: &str) -> bool {
    unescape(escaped).is_ok_and(|key| Path::parse(&key).is_ok_and(|path| path.as_ref() == key))
}
