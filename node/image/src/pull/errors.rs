//! Combines the errors of several attempts to pull one image. Pure.

use crate::ImageError;

/// Returns one error for all endpoints or credentials. The most useful cause comes first, because long messages are
/// truncated. If any endpoint returned an HTTP error status, the result says so, so that the next credentials are tried.
pub fn combine_errors(mut errors: Vec<ImageError>) -> ImageError {
    errors.sort_by_key(rank);
    let try_next_credentials = errors.iter().any(ImageError::other_credentials_may_succeed);
    let mut messages = Vec::new();
    for message in errors.iter().map(ImageError::detail) {
        if !messages.contains(&message) {
            messages.push(message);
        }
    }
    let message = messages.join("; ");
    match errors.into_iter().next() {
        Some(ImageError::Unauthorized { image, .. }) => ImageError::Unauthorized { image, message },
        Some(ImageError::HttpStatus { image, .. }) => ImageError::HttpStatus { image, message },
        Some(ImageError::Corrupt { image, .. } | ImageError::Unpack { image, .. }) if try_next_credentials => {
            ImageError::HttpStatus { image, message }
        }
        Some(ImageError::Pull { image, .. } | ImageError::NotTls { image, .. }) => ImageError::Pull { image, message },
        Some(other) => other,
        None => ImageError::Pull { image: String::new(), message: "no endpoint was tried".to_owned() },
    }
}

/// Lowest first.
fn rank(error: &ImageError) -> u8 {
    match error {
        // No other endpoint or credential can repair these.
        ImageError::InvalidName { .. } | ImageError::NeverPull(_) | ImageError::InUse { .. } => 0,
        ImageError::Store { .. } => 0,
        ImageError::Unauthorized { .. } => 1,
        ImageError::Corrupt { .. } | ImageError::Unpack { .. } => 2,
        ImageError::HttpStatus { .. } => 3,
        ImageError::Pull { .. } | ImageError::NotTls { .. } => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_useful_error_comes_first() {
        let image = || "x".to_owned();
        let unauthorized = |message: &str| ImageError::Unauthorized { image: image(), message: message.to_owned() };
        let http_status = |message: &str| ImageError::HttpStatus { image: image(), message: message.to_owned() };
        let failed = |message: &str| ImageError::Pull { image: image(), message: message.to_owned() };
        let corrupt = ImageError::corrupt("x", "layer", "a", "b");
        let store = ImageError::Store { operation: "write", path: "file".to_owned(), message: "full".to_owned() };
        for (errors, expected) in [
            (vec![failed("down"), http_status("404"), unauthorized("401")], unauthorized("401; 404; down")),
            (vec![corrupt.clone(), unauthorized("401")], unauthorized(&format!("401; {}", corrupt.detail()))),
            (vec![http_status("404"), corrupt.clone()], http_status(&format!("{}; 404", corrupt.detail()))),
            (vec![failed("down"), corrupt.clone()], corrupt.clone()),
            (vec![failed("a"), failed("b"), failed("a")], failed("a; b")),
            (vec![unauthorized("401"), store.clone()], store.clone()),
        ] {
            assert_eq!(combine_errors(errors), expected);
        }
    }
}
