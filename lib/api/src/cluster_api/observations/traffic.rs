//! The requests that the built-in ingress has sent to backends, and how they ended.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Occurrences;

/// A user notices a page that takes this long to start.
pub const SLOW_SECONDS: i64 = 2;
/// Most users have given up by then.
pub const UNANSWERED_SECONDS: i64 = 10;
/// For this long, a sample covers a few seconds. Older ones are merged, which moves a failure to the end of its minute.
pub const FINE_RETENTION_SECONDS: i64 = 660;

/// The last hour of one backend of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTraffic {
    /// `Ingress` or the kind of a route.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub service: String,
    /// Oldest first, and only for intervals with requests. Those of different nodes may overlap.
    pub samples: Vec<TrafficSample>,
    pub endpoints: Vec<EndpointFailures>,
}

/// The requests that started in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TrafficSample {
    /// The start of the interval, and a multiple of its length.
    pub time: i64,
    pub seconds: u32,
    pub requests: u32,
    /// With a status of 500 or above, from the backend or for the lack of one.
    pub failed: u32,
    /// With a status from 400 to 499, other than a request to log in.
    pub rejected: u32,
    /// Answered after [`SLOW_SECONDS`] or more.
    pub slow: u32,
    /// Still waiting after [`UNANSWERED_SECONDS`], or abandoned by the client after [`SLOW_SECONDS`].
    pub unanswered: u32,
    /// The answered requests without a streamed body, whose time is the backend's alone.
    pub timed: u32,
    /// The sum of their times to the response headers.
    pub latency_micros: u64,
}

/// An endpoint whose requests have recently failed, or were abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointFailures {
    pub address: IpAddr,
    /// Since its first failure.
    pub requests: u64,
    pub failed: Occurrences,
}

impl TrafficSample {
    pub fn end(&self) -> i64 {
        self.time.saturating_add(self.seconds.into())
    }

    /// Adds the counts of another sample.
    pub fn add(&mut self, other: &TrafficSample) {
        self.requests = self.requests.saturating_add(other.requests);
        self.failed = self.failed.saturating_add(other.failed);
        self.rejected = self.rejected.saturating_add(other.rejected);
        self.slow = self.slow.saturating_add(other.slow);
        self.unanswered = self.unanswered.saturating_add(other.unanswered);
        self.timed = self.timed.saturating_add(other.timed);
        self.latency_micros = self.latency_micros.saturating_add(other.latency_micros);
    }
}
