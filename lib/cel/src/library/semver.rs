//! The Kubernetes semver library.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-semver-library>

use std::sync::Arc;

use api::validation::names;

use crate::value::{CallResult, Cel};

/// A semantic version without build metadata. A release sorts after its pre-releases.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u64,
    minor: u64,
    patch: u64,
    is_release: bool,
    prerelease: Vec<Identifier>,
}

/// A pre-release identifier. Numeric ones sort first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Text(String),
}

impl Version {
    /// Returns the size in bytes of the pre-release part, for cost accounting.
    pub fn length(&self) -> usize {
        self.prerelease
            .iter()
            .map(|identifier| if let Identifier::Text(text) = identifier { text.len() } else { 1 })
            .sum()
    }

    fn parse(text: &str) -> Option<Version> {
        if !names::version(text).is_empty() {
            return None;
        }
        let text = text.split('+').next()?;
        let (numbers, prerelease) =
            text.split_once('-').map_or((text, None), |(numbers, prerelease)| (numbers, Some(prerelease)));
        let numbers = numbers.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let identifier = |identifier: &str| {
            identifier.parse().map_or_else(|_| Identifier::Text(identifier.to_owned()), Identifier::Number)
        };
        let prerelease =
            prerelease.into_iter().flat_map(|prerelease| prerelease.split('.')).map(identifier).collect::<Vec<_>>();
        let [major, minor, patch] = numbers[..] else { return None };
        Some(Version { major, minor, patch, is_release: prerelease.is_empty(), prerelease })
    }

    /// Also accepts `v1.2` and `01.2.3`.
    fn parse_lenient(text: &str) -> Option<Version> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let (numbers, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
        let mut numbers: Vec<&str> = numbers.split('.').collect();
        if numbers.len() < 3 && !suffix.is_empty() {
            return None;
        }
        numbers.resize(numbers.len().max(3), "0");
        let strip_zeros = |number: &&str| match number.trim_start_matches('0') {
            "" if !number.is_empty() => "0".to_owned(),
            number => number.to_owned(),
        };
        let numbers: Vec<String> = numbers.iter().map(strip_zeros).collect();
        Version::parse(&(numbers.join(".") + suffix))
    }
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    let number = |number: u64| Cel::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let parse = |text: &str, is_lenient: bool| {
        if is_lenient { Version::parse_lenient(text) } else { Version::parse(text) }
    };
    let is_lenient = matches!(args.get(1), Some(Cel::Bool(true)));
    Ok(Some(match (name, args) {
        ("semver", [Cel::String(text)] | [Cel::String(text), Cel::Bool(_)]) => Cel::Version(Arc::new(
            parse(text, is_lenient).ok_or_else(|| format!("{text:?} is not a valid semantic version"))?,
        )),
        ("isSemver", [Cel::String(text)] | [Cel::String(text), Cel::Bool(_)]) => {
            Cel::Bool(parse(text, is_lenient).is_some())
        }
        ("major", [Cel::Version(version)]) => number(version.major),
        ("minor", [Cel::Version(version)]) => number(version.minor),
        ("patch", [Cel::Version(version)]) => number(version.patch),
        ("isLessThan", [Cel::Version(lhs), Cel::Version(rhs)]) => Cel::Bool(lhs < rhs),
        ("isGreaterThan", [Cel::Version(lhs), Cel::Version(rhs)]) => Cel::Bool(lhs > rhs),
        ("compareTo", [Cel::Version(lhs), Cel::Version(rhs)]) => Cel::Int(lhs.cmp(rhs) as i64),
        _ => return Ok(None),
    }))
}
