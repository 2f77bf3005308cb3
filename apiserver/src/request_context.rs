//! The context of a resource request, for its handler.

use std::sync::Arc;

use axum::body::Body;
use http::{header, request::Parts};
use kinds::{status::Status, table::IncludeObject};

use crate::{
    app::App,
    request::{
        body,
        info::RequestInfo,
        negotiation::{self, BodyFormat, Form, header_text},
        query::Query,
        user::Identity,
    },
    response::View,
};

pub struct RequestContext {
    pub app: Arc<App>,
    pub identity: Arc<Identity>,
    pub target: RequestInfo,
    pub query: Query,
    pub form: Form,
    pub parts: Parts,
    pub body: Body,
}

impl RequestContext {
    pub fn view(&self) -> Result<View, Status> {
        let include = IncludeObject::parse(self.query.get("includeObject").unwrap_or_default())
            .ok_or_else(|| Status::bad_request("includeObject must be None, Metadata or Object"))?;
        Ok(View { kind: self.target.kind.clone(), form: self.form, include })
    }

    pub fn body_format(&self) -> Result<BodyFormat, Status> {
        negotiation::body(header_text(&self.parts.headers, header::CONTENT_TYPE))
    }

    /// Reads the body; it is empty afterwards.
    pub async fn take_body(&mut self) -> Result<bytes::Bytes, Status> {
        body::read(std::mem::take(&mut self.body)).await
    }
}
