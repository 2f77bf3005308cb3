//! Parses and validates the query options of gets, lists, watches and writes. Pure.

use api::meta::cause::{Cause, CauseReason};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use kinds::{
    managed_fields::Operation,
    status::{Reason, Status},
};
use serde::{Deserialize, Serialize};

use crate::request::query::Query;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// A linearizable read.
    Latest,
    /// Any state of the local replica.
    Any,
    NotOlderThan(u64),
    Exact(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub struct ListOptions {
    pub consistency: ReadConsistency,
    /// The page size; zero for no limit.
    pub limit: usize,
    /// The first key of the page, relative to the collection; empty at the beginning.
    pub start: String,
    /// The number of objects from `start` on, if the previous page counted them.
    pub remaining: Option<usize>,
}

/// Where a watch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchStart {
    /// Initial `ADDED` events, then changes. `end` says whether a bookmark separates them.
    InitialEvents { consistency: ReadConsistency, end: InitialEventsEnd },
    /// Changes after a revision.
    After(u64),
    /// Changes from now on.
    Now,
}

/// Whether a bookmark marks the end of a watch's initial events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialEventsEnd {
    /// A bookmark with the `k8s.io/initial-events-end` annotation follows them.
    Marked,
    Unmarked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bookmarks {
    Send,
    Omit,
}

#[derive(Debug, PartialEq, Eq)]
pub struct WatchOptions {
    pub start: WatchStart,
    pub bookmarks: Bookmarks,
    pub timeout_seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DryRun {
    /// Everything but the commit.
    All,
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    Warn,
    Strict,
}

/// The content of the opaque `continue` token.
#[derive(Debug, Serialize, Deserialize, PartialEq, Eq)]
struct Token {
    v: String,
    /// The snapshot's revision; -1 continues at the latest.
    rv: i64,
    start: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining: Option<usize>,
}

const TOKEN_VERSION: &str = "meta.k8s.io/v1";

/// Encodes a `continue` token. A revision of `None` continues at the latest one.
pub fn token(revision: Option<u64>, start: &str, remaining: Option<usize>) -> String {
    let rv = revision.map_or(-1, |r| i64::try_from(r).unwrap_or(-1));
    let token = Token { v: TOKEN_VERSION.into(), rv, start: start.into(), remaining };
    BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&token).expect("a token is plain data"))
}

fn parse_token(text: &str) -> Option<Token> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
    let token: Token = serde_json::from_slice(&json).ok()?;
    let is_valid = token.v == TOKEN_VERSION && !token.start.is_empty() && (token.rv == -1 || token.rv > 0);
    is_valid.then_some(token)
}

fn invalid(field: &str, detail: &str) -> Status {
    let message = format!("ListOptions.meta.k8s.io \"\" is invalid: {field}: Forbidden: {detail}");
    let mut status = Status::new(Reason::Invalid, message);
    status.details.group = "meta.k8s.io".into();
    status.details.kind = "ListOptions".into();
    let message = format!("Forbidden: {detail}");
    status.details.causes = vec![Cause { reason: CauseReason::FieldValueForbidden, message, field: field.into() }];
    status
}

/// Parses `resourceVersion`.
fn revision(query: &Query) -> Result<Option<u64>, Status> {
    let parse = |text: &str| {
        text.parse().map_err(|_| Status::bad_request(format!("invalid resource version: {text:?} is not a number")))
    };
    query.get("resourceVersion").map(parse).transpose()
}

enum Match {
    Exact,
    NotOlderThan,
}

fn revision_match(query: &Query) -> Result<Option<Match>, Status> {
    match query.get("resourceVersionMatch") {
        None => Ok(None),
        Some("Exact") => Ok(Some(Match::Exact)),
        Some("NotOlderThan") => Ok(Some(Match::NotOlderThan)),
        Some(other) => {
            Err(invalid("resourceVersionMatch", &format!("unknown value {other:?}: use Exact or NotOlderThan")))
        }
    }
}

fn number<T: std::str::FromStr>(query: &Query, name: &str) -> Result<Option<T>, Status> {
    let parse =
        |text: &str| text.parse().map_err(|_| Status::bad_request(format!("{name} must be a number, not {text:?}")));
    query.get(name).map(parse).transpose()
}

/// `resourceVersion` of a get.
pub fn get(query: &Query) -> Result<ReadConsistency, Status> {
    revision(query).map(default_consistency)
}

/// The consistency of a `resourceVersion` without `resourceVersionMatch`.
fn default_consistency(revision: Option<u64>) -> ReadConsistency {
    match revision {
        None => ReadConsistency::Latest,
        Some(0) => ReadConsistency::Any,
        Some(revision) => ReadConsistency::NotOlderThan(revision),
    }
}

pub fn list(query: &Query) -> Result<ListOptions, Status> {
    let revision = revision(query)?;
    let version_match = revision_match(query)?;
    if query.get("sendInitialEvents").is_some() {
        return Err(invalid("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }
    let limit = number::<i64>(query, "limit")?.map_or(0, |n| usize::try_from(n).unwrap_or(0));
    if let Some(text) = query.get("continue") {
        if version_match.is_some() {
            return Err(invalid("resourceVersionMatch", "resourceVersionMatch is forbidden when continue is provided"));
        }
        if revision.is_some_and(|r| r != 0) {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        let Token { rv, start, remaining, .. } = parse_token(text)
            .ok_or_else(|| Status::bad_request("continue key is not valid: it was not issued by this API server"))?;
        return Ok(ListOptions {
            consistency: u64::try_from(rv).map_or(ReadConsistency::Latest, ReadConsistency::Exact),
            limit,
            start,
            remaining,
        });
    }
    let consistency = match (revision, version_match) {
        (None, Some(_)) => {
            let detail = "resourceVersionMatch is forbidden unless resourceVersion is provided";
            return Err(invalid("resourceVersionMatch", detail));
        }
        (Some(0), Some(Match::Exact)) => {
            let detail = "resourceVersionMatch \"Exact\" is forbidden for resourceVersion \"0\"";
            return Err(invalid("resourceVersionMatch", detail));
        }
        (None, None) => ReadConsistency::Latest,
        (Some(0), _) => ReadConsistency::Any,
        (Some(revision), Some(Match::Exact)) => ReadConsistency::Exact(revision),
        // Legacy semantics: a paged list at a revision is exact.
        (Some(revision), None) if limit > 0 => ReadConsistency::Exact(revision),
        (Some(revision), _) => ReadConsistency::NotOlderThan(revision),
    };
    Ok(ListOptions { consistency, limit, start: String::new(), remaining: None })
}

pub fn watch(query: &Query) -> Result<WatchOptions, Status> {
    let revision = revision(query)?;
    let version_match = revision_match(query)?;
    let bookmarks = if query.flag("allowWatchBookmarks") { Bookmarks::Send } else { Bookmarks::Omit };
    if query.get("continue").is_some() {
        return Err(Status::bad_request("a watch cannot be continued: use resourceVersion"));
    }
    let start = match (query.get("sendInitialEvents"), version_match) {
        (Some(_), None | Some(Match::Exact)) => {
            let detail = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            return Err(invalid("resourceVersionMatch", detail));
        }
        (None, Some(_)) => {
            let detail = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            return Err(invalid("resourceVersionMatch", detail));
        }
        (Some(_), Some(Match::NotOlderThan)) if query.flag("sendInitialEvents") => {
            let end = if bookmarks == Bookmarks::Send { InitialEventsEnd::Marked } else { InitialEventsEnd::Unmarked };
            WatchStart::InitialEvents { consistency: default_consistency(revision), end }
        }
        (Some(_), Some(Match::NotOlderThan)) => match revision {
            None | Some(0) => WatchStart::Now,
            Some(revision) => WatchStart::After(revision),
        },
        (None, None) => match revision {
            None | Some(0) => WatchStart::InitialEvents {
                consistency: default_consistency(revision),
                end: InitialEventsEnd::Unmarked,
            },
            Some(revision) => WatchStart::After(revision),
        },
    };
    Ok(WatchOptions { start, bookmarks, timeout_seconds: number(query, "timeoutSeconds")? })
}

pub fn dry_run(query: &Query) -> Result<DryRun, Status> {
    // An empty value is an error rather than a real write.
    match query.all("dryRun").next() {
        None => Ok(DryRun::No),
        Some("All") => Ok(DryRun::All),
        Some(other) => Err(unsupported("dryRun", other, &["All"])),
    }
}

pub fn unsupported(field: &str, value: &str, supported: &[&str]) -> Status {
    let message = format!("Unsupported value: {value:?}: supported values: {}", supported.join(", "));
    invalid_option(field, CauseReason::FieldValueNotSupported, &message)
}

pub fn invalid_option(field: &str, reason: CauseReason, message: &str) -> Status {
    let cause = Cause { reason, message: message.to_owned(), field: field.to_owned() };
    let mut status = Status::new(Reason::Invalid, format!("the request's options are invalid: {cause}"));
    status.details.causes.push(cause);
    status
}

/// Returns `fieldManager`, which apply requires, or else the User-Agent's product name.
pub fn field_manager(query: &Query, user_agent: &str, operation: Operation) -> Result<String, Status> {
    if operation == Operation::Update && query.get("force").is_some() {
        let message = "Forbidden: may not be specified for non-apply patch";
        return Err(invalid_option("force", CauseReason::FieldValueForbidden, message));
    }
    let name = query.get("fieldManager").unwrap_or_default();
    if name.len() > MAX_MANAGER_BYTES {
        let message = format!("Too long: may not be more than {MAX_MANAGER_BYTES} bytes");
        return Err(invalid_option("fieldManager", CauseReason::FieldValueTooLong, &message));
    }
    if name.is_empty() && operation == Operation::Apply {
        let message = "Required value: is required for apply patch";
        return Err(invalid_option("fieldManager", CauseReason::FieldValueRequired, message));
    }
    let product =
        || user_agent.split('/').next().unwrap_or_default().chars().filter(|c| c.is_ascii_graphic() || *c == ' ');
    Ok(match (name, product().next()) {
        ("", None) => "unknown".to_owned(),
        ("", Some(_)) => product().take(MAX_MANAGER_BYTES).collect(),
        (name, _) => name.to_owned(),
    })
}

const MAX_MANAGER_BYTES: usize = 128;

pub fn field_validation(query: &Query) -> Result<FieldValidation, Status> {
    match query.get("fieldValidation") {
        None | Some("Warn") => Ok(FieldValidation::Warn),
        Some("Ignore") => Ok(FieldValidation::Ignore),
        Some("Strict") => Ok(FieldValidation::Strict),
        Some(other) => Err(unsupported("fieldValidation", other, &["Ignore", "Warn", "Strict"])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists() {
        let page = token(Some(9), "a/b\0", None);
        let rest = token(None, "a/b\0", None);
        let exact = |limit, start: &str| {
            Ok(ListOptions { consistency: ReadConsistency::Exact(9), limit, start: start.into(), remaining: None })
        };
        let plain = |consistency, limit| Ok(ListOptions { consistency, limit, start: String::new(), remaining: None });
        for (query, want) in [
            (String::new(), plain(ReadConsistency::Latest, 0)),
            ("limit=500".into(), plain(ReadConsistency::Latest, 500)),
            ("resourceVersion=0&limit=5".into(), plain(ReadConsistency::Any, 5)),
            ("resourceVersion=9".into(), plain(ReadConsistency::NotOlderThan(9), 0)),
            ("resourceVersion=9&limit=1".into(), exact(1, "")),
            ("resourceVersion=9&resourceVersionMatch=Exact".into(), exact(0, "")),
            (
                "resourceVersion=9&limit=1&resourceVersionMatch=NotOlderThan".into(),
                plain(ReadConsistency::NotOlderThan(9), 1),
            ),
            (format!("limit=2&continue={page}"), exact(2, "a/b\0")),
            (
                format!("continue={rest}"),
                Ok(ListOptions {
                    consistency: ReadConsistency::Latest,
                    limit: 0,
                    start: "a/b\0".into(),
                    remaining: None,
                }),
            ),
            ("resourceVersionMatch=Exact".into(), Err(422)),
            ("resourceVersion=0&resourceVersionMatch=Exact".into(), Err(422)),
            ("resourceVersion=5&resourceVersionMatch=Nonsense".into(), Err(422)),
            ("sendInitialEvents=true".into(), Err(422)),
            (format!("resourceVersion=3&continue={page}"), Err(400)),
            (format!("resourceVersionMatch=Exact&continue={page}"), Err(422)),
            ("continue=abc".into(), Err(400)),
            ("resourceVersion=abc".into(), Err(400)),
            ("limit=abc".into(), Err(400)),
        ] {
            assert_eq!(list(&Query::parse(Some(&query))).map_err(|s| s.code), want, "{query}");
        }
    }

    #[test]
    fn watches() {
        use WatchStart::{After, InitialEvents, Now};
        for (query, want) in [
            ("", Ok(InitialEvents { consistency: ReadConsistency::Latest, end: InitialEventsEnd::Unmarked })),
            (
                "resourceVersion=0",
                Ok(InitialEvents { consistency: ReadConsistency::Any, end: InitialEventsEnd::Unmarked }),
            ),
            ("resourceVersion=7", Ok(After(7))),
            (
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true",
                Ok(InitialEvents { consistency: ReadConsistency::Latest, end: InitialEventsEnd::Marked }),
            ),
            (
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=7",
                Ok(InitialEvents { consistency: ReadConsistency::NotOlderThan(7), end: InitialEventsEnd::Unmarked }),
            ),
            ("sendInitialEvents=false&resourceVersionMatch=NotOlderThan", Ok(Now)),
            ("sendInitialEvents=true", Err(422)),
            ("sendInitialEvents=true&resourceVersionMatch=Exact&resourceVersion=3", Err(422)),
            ("resourceVersionMatch=NotOlderThan&resourceVersion=3", Err(422)),
            ("timeoutSeconds=x", Err(400)),
        ] {
            let got = watch(&Query::parse(Some(query))).map(|o| o.start).map_err(|s| s.code);
            assert_eq!(got, want, "{query}");
        }
    }

    #[test]
    fn write_options() {
        let query = |text| Query::parse(Some(text));
        assert_eq!(dry_run(&query("dryRun=All")).unwrap(), DryRun::All);
        assert_eq!(dry_run(&query("dryRun=Some")).unwrap_err().code, 422);
        assert_eq!(dry_run(&query("dryRun=")).unwrap_err().code, 422);
        assert_eq!(field_validation(&query("")).unwrap(), FieldValidation::Warn);
        assert_eq!(field_validation(&query("fieldValidation=Strict")).unwrap(), FieldValidation::Strict);
        assert_eq!(field_validation(&query("fieldValidation=x")).unwrap_err().code, 422);
    }
}
