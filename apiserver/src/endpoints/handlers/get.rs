//! Get and list.

use std::sync::Arc;

use axum::body::Body;
use http::{Response, StatusCode};
use kinds::status::{Reason, Status};
use store::KeyValue;

use crate::{
    authz::node::key_filter::KeyFilter,
    egress::conversion_webhook,
    request::options::{self, ListOptions, ReadConsistency},
    request_context::RequestContext,
    response::{self, ListMeta, View, item_reader::Selection},
    storage::{self, Storage, encryption::PlainSnapshot, keys, predicate::Filter},
    subresource,
};

pub async fn get(context: RequestContext) -> Result<Response<Body>, Status> {
    let view = context.view()?;
    let snapshot = context.app.storage.snapshot(options::get(&context.query)?).await?;
    let key = keys::object(&context.target.kind, &context.target.namespace, &context.target.name);
    let kv = snapshot.get(&key)?.ok_or_else(|| Status::not_found(&context.target.kind, &context.target.name))?;
    let mut kv = match conversion_webhook::is_needed(&view) {
        true => {
            conversion_webhook::convert_stored(&context.app.egress, &view, vec![kv.into_owned()]).await?.swap_remove(0)
        }
        false => kv.into_owned(),
    };
    if let Some(key_filter) =
        KeyFilter::for_request(&context.app.authz, &context.identity, &context.target, &context.query).await?
    {
        kv = key_filter.entry(&kv);
    }
    if subresource::has_object_body(context.target.action()) {
        return Ok(response::object(StatusCode::OK, &view, &kv.value, kv.mod_revision));
    }
    response::subresource_view(
        &context.target,
        context.form,
        &storage::codec::StoredValue { value: &kv.value, revision: kv.mod_revision },
    )
}

pub async fn list(context: RequestContext) -> Result<Response<Body>, Status> {
    let view = context.view()?;
    let filter = Filter::parse(&context.target, &context.query)?;
    let list_options = options::list(&context.query)?;
    let snapshot = match context.app.storage.snapshot(list_options.consistency).await {
        Ok(snapshot) => snapshot,
        Err(status) if status.reason == Reason::Expired => return Ok(expired(&status, &list_options)),
        Err(status) => return Err(status),
    };
    let app = &context.app;
    let (mut selection, list_meta) = read_page(&app.storage, &view, filter, &list_options, snapshot)?;
    // It applies only to a list of one name.
    if let Some(key_filter) =
        KeyFilter::for_request(&app.authz, &context.identity, &context.target, &context.query).await?
    {
        for kv in &mut selection.entries {
            let decrypted = app.storage.store.decrypt(kv)?.into_owned();
            *kv = key_filter.entry(&decrypted);
        }
    }
    response::list::respond(app, &view, selection, &list_meta).await
}

/// Selects one page, with its list metadata. Consumes the snapshot, which would keep the whole store as it was.
pub fn read_page(
    storage: &Storage,
    view: &View,
    filter: Filter,
    list_options: &ListOptions,
    snapshot: PlainSnapshot<'_>,
) -> Result<(Selection, ListMeta), Status> {
    let stored_filter = if conversion_webhook::is_needed(view) { &filter.without_selectors() } else { &filter };
    let (entries, mut list_meta) = page(storage, stored_filter, list_options, &snapshot)?;
    list_meta.remaining_item_count = list_meta.remaining_item_count.filter(|_| filter.is_everything());
    Ok((Selection { entries, revision: snapshot.revision(), filter: Arc::new(filter) }, list_meta))
}

/// Reads one page with its list metadata.
fn page(
    storage: &Storage,
    filter: &Filter,
    list_options: &ListOptions,
    snapshot: &PlainSnapshot<'_>,
) -> Result<(Vec<Arc<KeyValue>>, ListMeta), Status> {
    let mut start = filter.range.start.to_vec();
    start.extend_from_slice(list_options.start.as_bytes());
    let mut list_meta = ListMeta { revision: snapshot.revision(), continue_token: None, remaining_item_count: None };
    if list_options.limit == 0 {
        return Ok((storage.select(snapshot, filter, start, usize::MAX)?, list_meta));
    }
    let mut items = storage.select(snapshot, filter, start, list_options.limit.saturating_add(1))?;
    if items.len() > list_options.limit {
        items.truncate(list_options.limit);
        let last = items.last().map(|kv| &kv.key[filter.range.start.len()..]).unwrap_or_default();
        // Appending NUL gives the smallest key after the last one returned.
        let next = format!("{}\0", String::from_utf8_lossy(last));
        if filter.is_everything() {
            let mut rest = filter.range.start.to_vec();
            rest.extend_from_slice(next.as_bytes());
            // Only the first page counts. The token carries the result on.
            let known = list_options.remaining.and_then(|remaining| remaining.checked_sub(items.len()));
            list_meta.remaining_item_count = Some(known.unwrap_or_else(|| snapshot.count(&rest, &filter.range.end)));
        }
        list_meta.continue_token =
            Some(options::token(Some(snapshot.revision()), &next, list_meta.remaining_item_count));
    }
    Ok((items, list_meta))
}

/// Builds a 410 with a continue token for the latest state, for clients that accept an inconsistent list.
fn expired(status: &Status, list_options: &ListOptions) -> Response<Body> {
    let mut body = status.to_json();
    if !list_options.start.is_empty() && matches!(list_options.consistency, ReadConsistency::Exact(_)) {
        body["message"] = "The continue token is too old for a consistent list. Start again without it, or go on with \
                           the token in this response, which reads the rest from the newest state: objects that changed \
                           since the first page may then be missing or shown twice."
            .into();
        body["metadata"]["continue"] = options::token(None, &list_options.start, None).into();
    }
    response::failure_json(status, &body)
}
