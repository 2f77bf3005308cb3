//! Routes a request again after a snippet's rewrite.

use bytes::Bytes;
use http::{Response, request::Parts};

use crate::{
    error::ProxyError,
    routing::{
        edits::{Editor, Outcome},
        filters::RequestContext,
        path_forms::NormalPath,
        table::Route,
    },
};

/// As in nginx.
const MAX_REROUTES: usize = 10;

/// Runs the edits of `route`, and of those that it leads to. Returns the response if one of them has made it.
pub fn follow<'r>(
    editor: &mut Editor<'r>,
    route: &mut &'r Route,
    context: &RequestContext<'_>,
    find: impl Fn(&mut Parts, &NormalPath) -> Result<&'r Route, ProxyError>,
) -> Result<Option<Response<Bytes>>, ProxyError> {
    for _ in 0..MAX_REROUTES {
        match editor.run(&route.rule, context)? {
            Outcome::Forward => return Ok(None),
            Outcome::Respond(response) => return Ok(Some(response)),
            Outcome::Reroute => {
                let mut parts = context.parts.clone();
                parts.uri = editor.uri()?.unwrap_or(parts.uri);
                let path = NormalPath::new(&mut parts.uri)?;
                *route = find(&mut parts, &path)?;
                // Routing may have sanitized it.
                editor.set_path(parts.uri.path())?;
            }
        }
    }
    Err(ProxyError::InvalidRewrite)
}
