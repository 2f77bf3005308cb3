//! Parses the pod ingress and egress bandwidth annotations. Pure.

use api::meta::quantity::Quantity;
use client::object;
use k8s_openapi::api::core::v1::Pod;

use crate::error::{Error, Result};

const INGRESS_ANNOTATION: &str = "kubernetes.io/ingress-bandwidth";
const EGRESS_ANNOTATION: &str = "kubernetes.io/egress-bandwidth";

/// In bits per second, from 1k to 1P, as in Kubernetes.
const VALID_RATES: std::ops::RangeInclusive<u64> = 1_000..=1_000_000_000_000_000;

/// A burst is 50 ms of traffic at the rate: enough for TCP to reach the rate, while queueing delay stays low.
const BURSTS_PER_SECOND: u64 = 20;
/// Must exceed the largest packet (64 KiB plus headers), which would otherwise never pass.
const MIN_BURST_BYTES: u32 = 66_000;
/// Bounds the memory of one queue.
const MAX_BURST_BYTES: u32 = 16 << 20;

/// A pod's bandwidth limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bandwidth {
    pub ingress: Option<Rate>,
    pub egress: Option<Rate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub bits_per_second: u64,
}

impl Bandwidth {
    pub fn of(pod: &Pod) -> Result<Bandwidth> {
        let rate = |annotation| {
            let parse = |value: &str| {
                Rate::parse(value).ok_or_else(|| Error::Bandwidth { annotation, value: value.to_owned() })
            };
            object::annotation(pod, annotation).map(parse).transpose()
        };
        Ok(Bandwidth { ingress: rate(INGRESS_ANNOTATION)?, egress: rate(EGRESS_ANNOTATION)? })
    }
}

impl Rate {
    fn parse(text: &str) -> Option<Rate> {
        let bits_per_second = u64::try_from(text.parse::<Quantity>().ok()?.units()).ok()?;
        VALID_RATES.contains(&bits_per_second).then_some(Rate { bits_per_second })
    }

    pub fn bytes_per_second(self) -> u64 {
        self.bits_per_second / 8
    }

    /// Returns the token bucket size in bytes.
    pub fn burst_bytes(self) -> u32 {
        let bytes = u32::try_from(self.bytes_per_second() / BURSTS_PER_SECOND).unwrap_or(u32::MAX);
        bytes.clamp(MIN_BURST_BYTES, MAX_BURST_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_annotation(annotation: &str, value: &str) -> Result<Bandwidth> {
        Bandwidth::of(&serde_json::from_value(json!({"metadata": {"annotations": {annotation: value}}})).unwrap())
    }

    #[test]
    fn annotations_are_rates_in_bits() {
        for (value, bits_per_second, burst) in [
            ("1k", 1_000, MIN_BURST_BYTES),
            ("1.5Mi", 1_572_864, MIN_BURST_BYTES),
            ("1G", 1_000_000_000, 6_250_000),
            ("1P", 1_000_000_000_000_000, MAX_BURST_BYTES),
        ] {
            let rate = Rate { bits_per_second };
            assert_eq!(
                parse_annotation(INGRESS_ANNOTATION, value).unwrap(),
                Bandwidth { ingress: Some(rate), egress: None }
            );
            assert_eq!(
                parse_annotation(EGRESS_ANNOTATION, value).unwrap(),
                Bandwidth { ingress: None, egress: Some(rate) }
            );
            assert_eq!(rate.burst_bytes(), burst, "{value}");
        }
        assert_eq!(parse_annotation("other", "fast").unwrap(), Bandwidth::default());
    }

    #[test]
    fn invalid_rate_error_names_annotation() {
        for value in ["999", "10m", "0", "-1M", "1001T", "100E", "10Mbit", ""] {
            let expected = format!(
                "invalid annotation {EGRESS_ANNOTATION} value {value:?}: must be bits per second from 1k to 1P, such as 10M"
            );
            assert_eq!(parse_annotation(EGRESS_ANNOTATION, value).unwrap_err().to_string(), expected);
        }
    }
}
