//! Times as the API writes them, and ages as `kubectl` prints them.

use std::time::Duration;

use jiff::{Timestamp, tz::TimeZone};

/// Formats a `metav1.Time`: `2026-01-02T03:04:05Z`. Clamps to the latest representable time, since clients cannot parse
/// an empty string.
pub fn rfc3339(seconds: i64) -> String {
    let seconds = seconds.min(Timestamp::MAX.as_second());
    Timestamp::from_second(seconds).map(|time| time.to_string()).unwrap_or_default()
}

/// `2026-01-02T03:04:05.000006Z`: the form of `metav1.MicroTime`.
pub fn rfc3339_micro(micros: i64) -> String {
    match Timestamp::from_microsecond(micros) {
        Ok(time) => time.to_zoned(TimeZone::UTC).strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
        Err(_) => String::new(),
    }
}

/// Parses an RFC 3339 time into seconds since the epoch.
pub fn parse(text: &str) -> Option<i64> {
    text.parse::<Timestamp>().ok().map(Timestamp::as_second)
}

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;

/// A duration with two or three significant digits, such as `3d4h`.
pub fn human_duration(seconds: i64) -> String {
    let two_units = |value: i64, unit: &str, rest: i64, rest_unit: &str| match rest {
        0 => format!("{value}{unit}"),
        rest => format!("{value}{unit}{rest}{rest_unit}"),
    };
    match seconds {
        i64::MIN..=-2 => "<invalid>".to_owned(),
        // Like kubectl, tolerates one second of clock skew.
        -1 => "0s".to_owned(),
        s if s < 2 * MINUTE => format!("{s}s"),
        s if s < 10 * MINUTE => two_units(s / MINUTE, "m", s % MINUTE, "s"),
        s if s < 3 * HOUR => format!("{}m", s / MINUTE),
        s if s < 8 * HOUR => two_units(s / HOUR, "h", s % HOUR / MINUTE, "m"),
        s if s < 2 * DAY => format!("{}h", s / HOUR),
        s if s < 8 * DAY => two_units(s / DAY, "d", s % DAY / HOUR, "h"),
        s if s < 2 * YEAR => format!("{}d", s / DAY),
        s if s < 8 * YEAR => two_units(s / YEAR, "y", s % YEAR / DAY, "d"),
        s => format!("{}y", s / YEAR),
    }
}

/// How long ago an RFC 3339 time was; `<unknown>` when it is unset.
pub fn age(time: &str, now: i64) -> String {
    parse(time).map_or_else(|| "<unknown>".to_owned(), |then| human_duration(now - then))
}

/// Go's duration units, in nanoseconds. Microseconds may be written with the micro sign or the Greek letter mu.
const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
/// Further decimals are below a nanosecond in any unit.
const DECIMALS: usize = 18;

/// Parses a duration of minik8s' own settings, which may begin with days: `7d` or `1d12h`. It is never negative.
pub fn period(text: &str) -> Option<Duration> {
    match text.split_once('d') {
        None => duration_without_days(text),
        Some((days, "")) => duration_in_days(days),
        Some((days, rest)) => duration_in_days(days).zip(duration_without_days(rest)).map(|(days, rest)| days + rest),
    }
}

fn duration_in_days(number: &str) -> Option<Duration> {
    let is_number = !number.contains(char::is_alphabetic);
    // Parse the number as hours, which may be fractional, and scale it to days.
    duration_without_days(&format!("{number}h")).filter(|_| is_number).map(|hours| hours * 24)
}

fn duration_without_days(text: &str) -> Option<Duration> {
    // Parse a whole number of one unit, such as `90s`, here first: the Kubernetes parser is limited to 292 years.
    let whole_units =
        |(unit, seconds): (char, u64)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds);
    let whole_units = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(whole_units).map(Duration::from_secs);
    whole_units.or_else(|| u64::try_from(duration(text)?).ok().map(Duration::from_nanos))
}

/// Parses a Go duration such as `1h30m` or `-1.5s` into nanoseconds. Returns `None` if it is invalid or overflows.
pub fn duration(text: &str) -> Option<i64> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if matches!(rest, "" | "0") {
        return (rest == "0").then_some(0);
    }
    let mut sum: i128 = 0;
    while !rest.is_empty() {
        let (amount, after) = rest.split_at(rest.find(|c: char| c != '.' && !c.is_ascii_digit())?);
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, next) = after.split_at(end);
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
        if amount.matches('.').count() > 1 || whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let fraction = format!("{fraction:0<DECIMALS$.DECIMALS$}").parse::<i128>().ok()?;
        sum += format!("0{whole}").parse::<u64>().ok().map(i128::from)? * nanos + fraction * nanos / 10_i128.pow(18);
        rest = next;
    }
    i64::try_from(sign * sum).ok()
}

/// Formats nanoseconds as Go does: `1h2m3.5s`, `1.5ms`.
pub fn format_duration(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let fraction = |unit: u64, name: &str| {
        let text = format!("{}.{:0width$}", nanos / unit, nanos % unit, width = unit.ilog10() as usize);
        format!("{sign}{}{name}", text.trim_end_matches('0').trim_end_matches('.'))
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{nanos}ns"),
        1_000..1_000_000 => fraction(1_000, "µs"),
        1_000_000..1_000_000_000 => fraction(1_000_000, "ms"),
        _ => {
            let seconds = nanos / 1_000_000_000;
            let hours = seconds / 3600;
            let minutes = seconds / 60 % 60;
            let text = format!("{}.{:09}", seconds % 60, nanos % 1_000_000_000);
            let text = text.trim_end_matches('0').trim_end_matches('.');
            match (hours, minutes) {
                (0, 0) => format!("{sign}{text}s"),
                (0, _) => format!("{sign}{minutes}m{text}s"),
                _ => format!("{sign}{hours}h{minutes}m{text}s"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_like_kubectl() {
        let table = [
            (-5, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (312, "5m12s"),
            (600, "10m"),
            (3 * HOUR - 1, "179m"),
            (3 * HOUR, "3h"),
            (3 * HOUR + 61, "3h1m"),
            (47 * HOUR + 59 * MINUTE, "47h"),
            (3 * DAY + 4 * HOUR, "3d4h"),
            (7 * DAY, "7d"),
            (100 * DAY, "100d"),
            (2 * YEAR, "2y"),
            (3 * YEAR + 5 * DAY, "3y5d"),
            (9 * YEAR + 5 * DAY, "9y"),
        ];
        for (seconds, expected) in table {
            assert_eq!(human_duration(seconds), expected, "{seconds}");
        }
    }

    #[test]
    fn parses_go_durations() {
        let table = [
            ("1h30m", Some(5400 * 1_000_000_000)),
            ("-1.5s", Some(-1_500_000_000)),
            (".5ms", Some(500_000)),
            ("1.µs", Some(1_000)),
            ("0", Some(0)),
            ("2562047h47m16.854775807s", Some(i64::MAX)),
        ];
        for (text, nanos) in table {
            assert_eq!(duration(text), nanos, "{text}");
        }
        for text in ["", "-", "5", "s", ".s", "1.2.3s", "1 s", "1d", "1h-5m", "2562048h"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn times_round_trip() {
        assert_eq!(rfc3339(1_767_323_045), "2026-01-02T03:04:05Z");
        assert_eq!(parse(&rfc3339(i64::MAX)), Some(Timestamp::MAX.as_second()));
        assert_eq!(rfc3339_micro(1_767_323_045_000_006), "2026-01-02T03:04:05.000006Z");
        assert_eq!(parse("2026-01-02T03:04:05Z"), Some(1_767_323_045));
        assert_eq!(parse("2026-01-02T05:04:05.7+02:00"), Some(1_767_323_045));
        assert_eq!(age("", 5), "<unknown>");
        assert_eq!(age("2026-01-02T03:04:05Z", 1_767_323_050), "5s");
    }
}
