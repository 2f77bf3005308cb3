//! Parses `DIR` and `s3://BUCKET/PATH`. Pure.

use std::{fmt, path::PathBuf, str::FromStr};

use crate::{Error, Result};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    S3(BucketPath),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketPath {
    pub(crate) bucket: String,
    /// Empty, or ends with a slash.
    pub(crate) prefix: String,
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location> {
        // A mistyped URL must not become a local directory.
        match text.split('/').next() {
            Some(first) if first.contains(':') => text.parse().map(Location::S3),
            _ if text.is_empty() => Err(Error::Invalid("expected a directory or s3://BUCKET/PATH".to_owned())),
            _ => Ok(Location::Directory(text.into())),
        }
    }
}

impl FromStr for BucketPath {
    type Err = Error;

    fn from_str(text: &str) -> Result<BucketPath> {
        let rest = text.strip_prefix("s3://").ok_or_else(|| Error::Invalid("expected s3://BUCKET/PATH".to_owned()))?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        BucketPath::new(bucket, path)
    }
}

impl BucketPath {
    pub fn new(bucket: &str, path: &str) -> Result<BucketPath> {
        let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        if !is_name {
            return Err(Error::Invalid("expected a bucket's name; the endpoint has a flag of its own".to_owned()));
        }
        let segments = path.split('/').filter(|segment| !segment.is_empty());
        if path.contains(char::is_control) || segments.clone().any(|segment| [".", ".."].contains(&segment)) {
            return Err(Error::Invalid("a path in a bucket cannot contain `.`, `..` or control characters".to_owned()));
        }
        Ok(BucketPath { bucket: bucket.to_owned(), prefix: segments.flat_map(|segment| [segment, "/"]).collect() })
    }
}

impl fmt::Display for BucketPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_locations() {
        assert_eq!("/mnt/a:b".parse(), Ok(Location::Directory("/mnt/a:b".into())));
        for (text, normal) in [("s3://b", "s3://b"), ("s3://b//x/y z/", "s3://b/x/y z")] {
            assert_eq!(text.parse::<BucketPath>().unwrap().to_string(), normal);
        }
        for text in ["", "s3://", "s3:/b", "s3:host/b", "gs://b", "s3://host:9000/b", "s3://b/../c", "s3://../b"] {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
    }
}
