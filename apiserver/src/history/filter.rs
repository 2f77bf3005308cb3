//! The parameters of a timeline query. Pure.

use api::cluster_api::history::ObjectRef;
use kinds::status::Status;

use crate::{
    replicated_log::record::{Class, Header},
    request::query::Query,
};

const PARAMETERS: [&str; 10] =
    ["namespace", "group", "kind", "name", "since", "before", "limit", "events", "automatic", "owned"];
const DEFAULT_LIMIT: usize = 200;
const MAX_LIMIT: usize = 5000;

/// `None` matches everything.
pub struct Filter {
    pub namespace: Option<String>,
    group: Option<String>,
    kind: Option<String>,
    pub name: Option<String>,
    pub since: i64,
    before: u64,
    pub limit: usize,
    classes: Vec<Class>,
    /// With `owned`, the named object as `Kind/name`.
    pub owner: Option<String>,
}

impl Filter {
    /// Records from before `cutoff` have expired.
    pub fn parse(query: &Query, cutoff: i64) -> Result<Filter, Status> {
        query.reject_unknown(&PARAMETERS)?;
        let text = |name| query.get(name).map(str::to_owned);
        let mut classes = vec![Class::User, Class::ServiceAccount];
        if query.parsed("automatic", "true or false")?.unwrap_or(true) {
            classes.push(Class::Automatic);
        }
        match query.get("events") {
            None | Some("true") => classes.extend([Class::NormalEvent, Class::WarningEvent]),
            Some("warnings") => classes.push(Class::WarningEvent),
            Some("false") => {}
            Some(_) => return Err(Status::bad_request("parameter events must be true, false or warnings")),
        }
        let limit = query.parsed("limit", "a number")?.unwrap_or(DEFAULT_LIMIT);
        if !(1..=MAX_LIMIT).contains(&limit) {
            return Err(Status::bad_request(format!("parameter limit must be between 1 and {MAX_LIMIT}")));
        }
        let owner = match (query.parsed("owned", "true or false")?, query.get("kind"), query.get("name")) {
            (Some(true), Some(kind), Some(name)) => Some(format!("{kind}/{name}")),
            (Some(true), ..) => return Err(Status::bad_request("parameter owned requires kind and name")),
            _ => None,
        };
        Ok(Filter {
            namespace: text("namespace"),
            group: text("group"),
            kind: text("kind"),
            name: text("name"),
            since: query.parsed("since", "Unix seconds")?.unwrap_or(cutoff).max(cutoff),
            before: query.parsed("before", "a revision")?.unwrap_or(u64::MAX),
            limit,
            classes,
            owner,
        })
    }

    pub fn matches_namespace(&self, header: &Header<'_>) -> bool {
        matches(&self.namespace, header.namespace)
    }

    pub fn matches_header(&self, header: &Header<'_>) -> bool {
        header.time >= self.since
            && header.revision < self.before
            && self.classes.contains(&header.class)
            && self.matches_namespace(header)
    }

    pub fn matches_object(&self, object: &ObjectRef) -> bool {
        let group = object.api_version.split_once('/').map_or("", |(group, _)| group);
        // An Event need not give its object's apiVersion.
        let matches_group = object.api_version.is_empty() || matches(&self.group, group);
        matches_group && matches(&self.kind, &object.kind) && matches(&self.name, &object.name)
    }
}

fn matches(wanted: &Option<String>, value: &str) -> bool {
    wanted.as_ref().is_none_or(|wanted| wanted == value)
}
