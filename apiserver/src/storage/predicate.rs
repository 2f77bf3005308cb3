//! The selection predicate of a list or watch: key range, label selector and field selector. Pure.

use std::{borrow::Cow, sync::Arc};

use api::meta::{
    group_resource::RESOURCE_SLICES,
    selector::{FieldSelector, Selector},
};
use bytes::Bytes;
use kinds::{kind::Kind, status::Status};
use store::KeyValue;

use crate::{
    request::{info::RequestInfo, query::Query},
    storage::{
        codec::{self, ParseCache},
        keys,
    },
};

/// Each lookup of a label scans the metadata, so a selector with more requirements parses the labels instead.
const MAX_LABEL_LOOKUPS: usize = 4;

pub struct Filter {
    /// The requested kind, whose field names the selector uses.
    pub(super) kind: Arc<Kind>,
    pub(super) labels: Selector,
    /// `None` if there is no field selector, or the key range already implies it.
    pub(super) fields: Option<FieldSelector>,
    pub range: keys::Range,
    /// The selectors' source text. Filters with equal range and text select the same objects.
    pub text: Arc<str>,
}

impl Filter {
    pub fn parse(target: &RequestInfo, query: &Query) -> Result<Self, Status> {
        let reject = |error: api::meta::selector::Error| Status::bad_request(error.to_string());
        let kind = &target.kind;
        let labels = Selector::parse(query.get("labelSelector").unwrap_or_default()).map_err(reject)?;
        let field_text = query.get("fieldSelector").unwrap_or_default();
        let fields = FieldSelector::parse(field_text).map_err(reject)?;
        kind.check_selector(&fields).map_err(reject)?;

        let namespace = match target.namespace.as_str() {
            "" if kind.namespaced() => fields.exact("metadata.namespace").unwrap_or_default(),
            namespace => namespace,
        };
        let selected_name = fields.exact("metadata.name");
        let name = if target.name.is_empty() { selected_name.unwrap_or_default() } else { &target.name };
        // One name is one key, the common case for clients that wait for an object.
        let one_key = !name.is_empty() && !name.contains('/') && (!namespace.is_empty() || !kind.namespaced());
        let range = if one_key {
            keys::Range::key(keys::object(kind, namespace, name))
        } else {
            keys::collection(kind, namespace)
        };
        let is_implied = fields.is_everything() || one_key && selected_name == Some(name) && !field_text.contains(',');
        let label_text = query.get("labelSelector").unwrap_or_default();
        let key = selector_key(label_text, if is_implied { "" } else { field_text });
        Ok(Self { kind: kind.clone(), labels, fields: (!is_implied).then_some(fields), range, text: key })
    }

    /// Selects in one namespace, or in all if it is empty.
    pub fn by_labels(kind: &Arc<Kind>, namespace: &str, labels: Selector) -> Filter {
        let text = selector_key(&labels.to_string(), "");
        Filter { kind: kind.clone(), labels, fields: None, range: keys::collection(kind, namespace), text }
    }

    /// Selects in all namespaces.
    pub fn by_fields(kind: &Arc<Kind>, selector: &str) -> Result<Filter, Status> {
        let fields = Some(FieldSelector::parse(selector).map_err(Status::internal)?);
        Ok(Filter { fields, text: selector_key("", selector), ..Filter::by_labels(kind, "", Selector::everything()) })
    }

    /// Returns the filter without its selectors, for reading objects that need webhook conversion. The selectors apply
    /// to the converted objects.
    pub fn without_selectors(&self) -> Filter {
        let (kind, range) = (self.kind.clone(), self.range.clone());
        Filter { kind, labels: Selector::everything(), fields: None, range, text: selector_key("", "") }
    }

    /// Whether everything in the range matches.
    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_none()
    }

    /// Filters values, passing errors through.
    pub fn select<'a>(
        &self,
        values: impl Iterator<Item = Result<Cow<'a, Arc<KeyValue>>, Status>>,
    ) -> impl Iterator<Item = Result<Cow<'a, Arc<KeyValue>>, Status>> {
        let matches_all = self.is_everything();
        values.filter(move |kv| match kv {
            Ok(kv) => matches_all || self.matches(&kv.value),
            Err(_) => true,
        })
    }

    pub fn matches(&self, value: &[u8]) -> bool {
        let field = |path: &str| codec::field(&self.kind, value, path);
        self.matches_labels(value) && self.fields.as_ref().is_none_or(|fields| fields.matches_with(field))
    }

    /// Like [`Filter::matches`], for watch events. Every node's watch matches each pod event, so they share one parse.
    pub fn matches_cached(&self, parse_cache: &ParseCache, value: &Bytes, revision: u64) -> bool {
        match &self.fields {
            Some(fields) if self.has_only_shallow_fields() => {
                self.matches_labels(value) && self.kind.matches(fields, &parse_cache.get_shallow(value, revision))
            }
            _ => self.matches(value),
        }
    }

    /// Whether the cache parses all selectable fields. A ResourceSlice has `spec.pool.name`.
    fn has_only_shallow_fields(&self) -> bool {
        self.kind.schema.crd_schema.is_none() && !self.kind.is(RESOURCE_SLICES)
    }

    fn matches_labels(&self, value: &[u8]) -> bool {
        match self.labels.requirements().len() <= MAX_LABEL_LOOKUPS {
            true => self.labels.matches_with(|key| codec::label(value, key)),
            false => self.labels.matches_json(Some(&codec::labels(value))),
        }
    }
}

/// Builds the key that groups identical watches. Both selectors are quoted, so that the key stays unambiguous when the
/// watch handler appends the encoding.
fn selector_key(labels: &str, fields: &str) -> Arc<str> {
    format!("{labels:?} {fields:?}").into()
}

#[cfg(test)]
mod tests {
    use http::Method;
    use kinds::catalog::built_in;
    use serde_json::json;

    use super::*;
    use crate::request::info::{Route, parse};

    fn filter(uri: &str) -> Result<Filter, Status> {
        let uri: http::Uri = uri.parse().unwrap();
        let query = Query::parse(uri.query());
        match parse(built_in(), &Method::GET, uri.path(), &query).unwrap() {
            Route::Resource(target) => Filter::parse(&target, &query),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn selector_narrows_key_range() {
        for (uri, start, matches_all) in [
            ("/api/v1/pods", "/registry/pods/", true),
            ("/api/v1/namespaces/n/pods", "/registry/pods/n/", true),
            ("/api/v1/namespaces/n/pods?fieldSelector=metadata.name%3Dp", "/registry/pods/n/p", true),
            ("/api/v1/pods?fieldSelector=metadata.name%3Dp,metadata.namespace%3Dn", "/registry/pods/n/p", false),
            ("/api/v1/pods?fieldSelector=metadata.name%3Dp", "/registry/pods/", false),
            ("/api/v1/watch/namespaces/n/pods/p", "/registry/pods/n/p", true),
            ("/api/v1/nodes?labelSelector=a%3Db", "/registry/nodes/", false),
            ("/api/v1/nodes?fieldSelector=metadata.name%3Da/b", "/registry/nodes/", false),
        ] {
            let filter = filter(uri).unwrap();
            assert_eq!((&filter.range.start[..], filter.is_everything()), (start.as_bytes(), matches_all), "{uri}");
        }
        assert_eq!(filter("/api/v1/pods?fieldSelector=spec.nonsense%3Da").err().unwrap().code, 400);
        assert_eq!(filter("/api/v1/pods?labelSelector=%3D%3D").err().unwrap().code, 400);
    }

    #[test]
    fn built_in_selectable_fields_fit_shallow_depth() {
        for kind in built_in().iter() {
            let deepest = kind.selectable_fields.iter().map(|path| path.split('.').count()).max();
            let is_shallow = Filter::by_labels(kind, "", Selector::everything()).has_only_shallow_fields();
            assert!(!is_shallow || deepest.is_none_or(|levels| levels <= codec::SHALLOW_DEPTH), "{}", kind.resource());
        }
    }

    #[test]
    fn values_are_matched_by_labels_and_fields() {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "labels": {"a": "b"}}, "spec": {"nodeName": "x"}});
        let (value, parse_cache) = (codec::encode(&pod), ParseCache::default());
        for (selectors, want) in [
            ("labelSelector=a%3Db", true),
            ("labelSelector=a!%3Db", false),
            ("labelSelector=a,!c,!d,!e,!f", true),
            ("labelSelector=a,!c,!d,!e,f", false),
            ("fieldSelector=spec.nodeName%3Dx", true),
            ("fieldSelector=spec.nodeName%3Dy", false),
            ("fieldSelector=spec.nodeName%3Dx&labelSelector=c", false),
        ] {
            let filter = filter(&format!("/api/v1/pods?{selectors}")).unwrap();
            assert_eq!(
                [filter.matches(&value), filter.matches_cached(&parse_cache, &value, 5)],
                [want; 2],
                "{selectors}"
            );
        }
    }

    #[test]
    fn watch_selects_resource_slices_by_pool() {
        let filter = filter("/apis/resource.k8s.io/v1/resourceslices?fieldSelector=spec.pool.name%3Da").unwrap();
        for (pool, expected) in [("a", true), ("b", false)] {
            let value = codec::encode(&json!({"metadata": {"name": "s"}, "spec": {"pool": {"name": pool}}}));
            assert_eq!(filter.matches_cached(&ParseCache::default(), &value, 5), expected);
        }
    }
}
