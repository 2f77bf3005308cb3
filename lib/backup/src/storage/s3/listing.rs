//! Prepares the XML of a listing for `object_store`. Pure.
//!
//! The library takes any document, such as a login page, for an empty listing. It also fails a whole listing on one key
//! that is not a plain path.

use object_store::path::Path;

/// Returns `None` unless this is a page of ListObjectsV2. Drops folder markers, and the keys that we never write.
pub fn sanitize(body: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let has_token = element(&text, "NextContinuationToken").is_some_and(|token| !token.is_empty());
    if !text.contains("<ListBucketResult") || (element(&text, "IsTruncated") == Some("true") && !has_token) {
        return None;
    }
    let parts = text.split_inclusive("</Contents>").map(|part| match part.split_once("<Contents>") {
        Some((before, entry)) if element(entry, "Key").is_some_and(|key| !is_plain_path(key)) => before,
        _ => part,
    });
    Some(parts.collect())
}

/// The text of the first element with this name, still escaped.
pub fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    xml.split_once(format!("<{name}>").as_str())?.1.split('<').next()
}

fn is_plain_path(escaped: &str) -> bool {
    let mut characters = escaped.split("&#").skip(1).filter_map(|rest| {
        let number = rest.split(';').next()?;
        number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u8::from_str_radix(hex, 16)).ok()
    });
    !characters.any(|byte| byte.is_ascii_control()) && Path::parse(escaped).is_ok_and(|path| path.as_ref() == escaped)
}
