//! Cron schedules: `*/5 8-17 * * mon-fri`, `@daily`, `@every 1h30m`. Keeps the quirks of Kubernetes' parser, so that
//! existing CronJobs behave the same.

use jiff::{Timestamp, ToSpan, Zoned, tz::TimeZone};

use crate::meta::time;

/// A parsed schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// An interval in nanoseconds.
    Every(i64),
    At(Times),
}

/// The matching values of each field as bit sets: bit 5 means five.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    pub minutes: u64,
    pub hours: u64,
    pub days: u64,
    pub months: u64,
    /// Sunday is 0.
    pub weekdays: u64,
    /// Whether the day-of-month field is a wildcard. If neither it nor the weekday field is, a date needs to match only
    /// one of them.
    pub any_day: bool,
    pub any_weekday: bool,
}

const MONTHS: &[&str] = &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// A field's range. Its names start at `min`.
struct FieldRange {
    min: u64,
    max: u64,
    names: &'static [&'static str],
}

/// Minute, hour, day of month, month and weekday.
const FIELD_RANGES: [FieldRange; 5] = [
    FieldRange { min: 0, max: 59, names: &[] },
    FieldRange { min: 0, max: 23, names: &[] },
    FieldRange { min: 1, max: 31, names: &[] },
    FieldRange { min: 1, max: 12, names: MONTHS },
    FieldRange { min: 0, max: 6, names: WEEKDAYS },
];

const DESCRIPTORS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

impl Schedule {
    pub fn parse(text: &str) -> Result<Schedule, String> {
        if let Some(duration) = text.strip_prefix("@every ") {
            let nanos = time::duration(duration)
                .ok_or_else(|| format!("{duration:?} is not a valid duration, such as 1h30m"))?;
            return Ok(Schedule::Every(nanos));
        }
        let text = match text.strip_prefix('@') {
            Some(_) => DESCRIPTORS.iter().find(|(name, _)| *name == text).map(|(_, expansion)| *expansion),
            None => Some(text),
        };
        let text = text.ok_or_else(|| {
            format!("unrecognized descriptor; expected one of {}, @every", DESCRIPTORS.map(|(name, _)| name).join(", "))
        })?;
        let fields: Vec<&str> = text.split_whitespace().collect();
        let fields: [&str; 5] = fields.try_into().map_err(|fields: Vec<&str>| {
            format!("expected exactly 5 fields (minute, hour, day, month, weekday), found {}", fields.len())
        })?;
        let [minutes, hours, days, months, weekdays] = [0, 1, 2, 3, 4].map(|i| FIELD_RANGES[i].read(fields[i]));
        let (days, weekdays) = (days?, weekdays?);
        Ok(Schedule::At(Times {
            minutes: minutes?.0,
            hours: hours?.0,
            days: days.0,
            months: months?.0,
            weekdays: weekdays.0,
            any_day: days.1,
            any_weekday: weekdays.1,
        }))
    }
}

/// A schedule with no match in this many years never fires, such as February 30.
const MAX_SEARCH_YEARS: i16 = 5;

impl Schedule {
    /// Returns the next time after `after`, in seconds since the epoch, or `None` if there is none. Follows the zone's
    /// wall clock: a skipped hour never fires, and a repeated one fires twice.
    pub fn next(&self, after: i64, zone: &TimeZone) -> Option<i64> {
        let times = match self {
            Schedule::Every(nanos) => return after.checked_add((nanos / 1_000_000_000).max(1)),
            Schedule::At(times) => times,
        };
        let minute = after.div_euclid(60) + 1;
        let mut current = Timestamp::from_second(minute * 60).ok()?.to_zoned(zone.clone());
        let last = current.year().checked_add(MAX_SEARCH_YEARS)?;
        while current.year() <= last {
            let has_bit = |set: u64, number: i8| set >> number & 1 == 1;
            current = if !has_bit(times.months, current.month()) {
                current.date().first_of_month().checked_add(1.month()).ok()?.to_zoned(zone.clone()).ok()?
            } else if !times.has_day(&current) {
                current.date().tomorrow().ok()?.to_zoned(zone.clone()).ok()?
            } else if !has_bit(times.hours, current.hour()) {
                current.checked_add((60 - i64::from(current.minute())).minutes()).ok()?
            } else if !has_bit(times.minutes, current.minute()) {
                current.checked_add(1.minute()).ok()?
            } else {
                return Some(current.timestamp().as_second());
            };
        }
        None
    }
}

impl Times {
    fn has_day(&self, current: &Zoned) -> bool {
        let day = self.days >> current.day() & 1 == 1;
        let weekday = self.weekdays >> current.weekday().to_sunday_zero_offset() & 1 == 1;
        if self.any_day || self.any_weekday { day && weekday } else { day || weekday }
    }
}

impl FieldRange {
    /// Parses a field such as `1,5-9,*/10` into a bit set and whether it is a wildcard.
    fn read(&self, field: &str) -> Result<(u64, bool), String> {
        let mut ranges = field.split(',').filter(|range| !range.is_empty()).map(|range| self.range(range));
        ranges.try_fold((0, false), |(bits, any), range| {
            range.map(|(range_bits, is_any)| (bits | range_bits, any | is_any))
        })
    }

    fn range(&self, text: &str) -> Result<(u64, bool), String> {
        let invalid = |reason: &str| Err(format!("{text:?} {reason}"));
        let parts: Vec<&str> = text.split('/').collect();
        let ends: Vec<&str> = parts[0].split('-').collect();
        let is_any = matches!(ends[0], "*" | "?");
        let (first, last) = match ends[..] {
            _ if is_any => (self.min, self.max),
            // `N/step` means `N-max/step`.
            [first] if parts.len() > 1 => (self.number(first)?, self.max),
            [first] => (self.number(first)?, self.number(first)?),
            [first, last] => (self.number(first)?, self.number(last)?),
            _ => return invalid("has too many hyphens"),
        };
        let step = match parts[..] {
            [_] => 1,
            [_, step] => number(step)?,
            _ => return invalid("has too many slashes"),
        };
        if first < self.min || last > self.max || first > last {
            return invalid(&format!("is not a valid range between {} and {}", self.min, self.max));
        }
        if step == 0 {
            return invalid("must have a positive step");
        }
        let bits = (first..=last)
            .filter(|number| (number - first).is_multiple_of(step))
            .fold(0, |bits, number| bits | 1 << number);
        Ok((bits, is_any && step == 1))
    }

    fn number(&self, text: &str) -> Result<u64, String> {
        let named = self.names.iter().position(|name| name.eq_ignore_ascii_case(text));
        named.map_or_else(|| number(text), |index| Ok(self.min + index as u64))
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse::<i64>()
        .ok()
        .and_then(|number| number.try_into().ok())
        .ok_or_else(|| format!("{text:?} is not a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(text: &str) -> Times {
        match Schedule::parse(text) {
            Ok(Schedule::At(times)) => times,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn fields_are_sets() {
        let bits = |numbers: &[u64]| numbers.iter().fold(0, |bits, number| bits | 1 << number);
        let workdays = times("*/20 8-17/3 1,15 JAN-mar mon-fri");
        assert_eq!((workdays.minutes, workdays.hours), (bits(&[0, 20, 40]), bits(&[8, 11, 14, 17])));
        assert_eq!((workdays.days, workdays.months), (bits(&[1, 15]), bits(&[1, 2, 3])));
        assert_eq!((workdays.weekdays, workdays.any_day, workdays.any_weekday), (bits(&[1, 2, 3, 4, 5]), false, false));
        assert_eq!(times("50/5 0 ? * *").minutes, bits(&[50, 55]));
        assert!(times("0 0 ? * */2").any_day && !times("0 0 ? * */2").any_weekday);
        assert_eq!(times("@weekly"), times("0 0 * * sun"));
        assert_eq!(Schedule::parse("@every 1m30s"), Ok(Schedule::Every(90_000_000_000)));
    }

    #[test]
    fn computes_next_run_in_time_zone() {
        let next = |schedule: &str, zone: &str, after: &str| {
            let zone = jiff::tz::TimeZoneDatabase::bundled().get(zone).expect("a zone");
            let after = time::parse(after).expect("a time");
            Schedule::parse(schedule).expect("a schedule").next(after, &zone).map(time::rfc3339)
        };
        for (schedule, zone, after, want) in [
            ("* * * * *", "UTC", "2026-03-01T10:00:00Z", "2026-03-01T10:01:00Z"),
            ("* * * * *", "UTC", "2026-03-01T10:00:59Z", "2026-03-01T10:01:00Z"),
            ("@every 90s", "UTC", "2026-03-01T10:00:01Z", "2026-03-01T10:01:31Z"),
            ("30 3 * * *", "UTC", "2026-03-01T10:00:00Z", "2026-03-02T03:30:00Z"),
            ("0 0 1 1 *", "UTC", "2026-03-01T10:00:00Z", "2027-01-01T00:00:00Z"),
            ("0 0 29 2 *", "UTC", "2026-03-01T10:00:00Z", "2028-02-29T00:00:00Z"),
            ("0 0 13 * fri", "UTC", "2026-03-01T10:00:00Z", "2026-03-06T00:00:00Z"),
            ("0 0 */2 * fri", "UTC", "2026-03-02T10:00:00Z", "2026-03-03T00:00:00Z"),
            ("0 9 * * mon-fri", "Asia/Kolkata", "2026-03-06T03:30:00Z", "2026-03-09T03:30:00Z"),
            // 02:30 is skipped in spring and occurs twice in autumn.
            ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", "2026-03-30T00:30:00Z"),
            ("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", "2026-10-25T00:30:00Z"),
            ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"),
        ] {
            assert_eq!(next(schedule, zone, after).as_deref(), Some(want), "{schedule} {zone} after {after}");
        }
        assert_eq!(next("0 0 30 2 *", "UTC", "2026-03-01T10:00:00Z"), None);
    }

    #[test]
    fn rejects_invalid_schedules() {
        for text in [
            "",
            "* * * *",
            "* * * * * *",
            "60 * * * *",
            "* 24 * * *",
            "* * 0 * *",
            "* * * 13 *",
            "* * * * 7",
            "5-1 * * * *",
            "*/0 * * * *",
            "1-2-3 * * * *",
            "1/2/3 * * * *",
            "a * * * *",
            "* * * * monday",
            "@reboot",
            "@every",
            "@every x",
            "@Daily",
        ] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }
}
