//! The rules for redirects. reqwest's own would send credentials to another origin from its second redirect on.

use reqwest::{
    Request, Response, Url,
    header::{AUTHORIZATION, LOCATION},
};

pub fn location(response: &Response) -> Option<Url> {
    let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection())?;
    response.url().join(str::from_utf8(location.as_bytes()).ok()?).ok()
}

/// Copies a request for another URL. Only the origin of `first` gets credentials, in a header or in the body.
pub fn request_to(first: &Request, url: Url) -> Result<Request, &'static str> {
    if url.scheme() != "https" && url.scheme() != first.url().scheme() {
        return Err("refusing a redirect to a non-HTTPS URL");
    }
    let mut request = first.try_clone().ok_or("the request cannot be repeated")?;
    if url.origin() != first.url().origin() {
        if first.body().is_some() {
            return Err("refusing to redirect credentials to another host");
        }
        request.headers_mut().remove(AUTHORIZATION);
    }
    *request.url_mut() = url;
    Ok(request)
}
