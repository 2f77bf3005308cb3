//! CEL timestamps and durations.

use std::{fmt, sync::LazyLock};

use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZoneDatabase};
use regex::Regex;

use crate::{
    syntax::operators::{ADD, SUBTRACT},
    value::{CallResult, Cel},
};

const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// The years 1 to 9999.
const SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The calendar repeats every 400 years. Late dates are read one cycle earlier, since jiff's range ends before CEL's.
const CYCLE_SECONDS: i64 = 146_097 * 86_400;

static RFC_3339: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)^(\d{4})-(\d\d)-(\d\d)T(\d\d?):(\d\d):(\d\d)(?:[.,](\d{1,9})\d*)?(?:Z|([+-](?:[01]\d|2[0-4]):(?:[0-5]\d|60)))$";
    Regex::new(pattern).unwrap_or_else(|error| panic!("{error}"))
});

/// An instant, and the UTC offset that it is printed with.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    pub seconds: i64,
    pub nanos: i32,
    offset: i32,
}

impl Time {
    pub fn parse(text: &str) -> Option<Time> {
        let parts = RFC_3339.captures(text)?;
        let part = |index: usize| parts[index].parse::<i8>().ok();
        let local = DateTime::new(parts[1].parse().ok()?, part(2)?, part(3)?, part(4)?, part(5)?, part(6)?, 0).ok()?;
        let nanos = format!("{:0<9}", parts.get(7).map_or("", |digits| digits.as_str())).parse().ok()?;
        let offset = parts.get(8).map_or(Some(0), |offset| parse_offset(offset.as_str()))?;
        Some(Time { seconds: local.duration_since(EPOCH).as_secs() - i64::from(offset), nanos, offset })
    }

    pub fn from_seconds(seconds: i64) -> Time {
        Time { seconds, nanos: 0, offset: 0 }
    }

    /// Fails outside CEL's range.
    pub fn checked(self) -> Result<Cel, String> {
        if SECONDS.contains(&self.seconds) { Ok(Cel::Time(self)) } else { Err("timestamp overflow".to_owned()) }
    }

    pub fn is_zero(self) -> bool {
        self.seconds == *SECONDS.start() && self.nanos == 0
    }

    pub fn unix_nanos(self) -> i128 {
        i128::from(self.seconds) * i128::from(NANOS_PER_SECOND) + i128::from(self.nanos)
    }

    fn shifted(self, nanos: i128) -> Result<Cel, String> {
        let (total, unit) = (self.unix_nanos() + nanos, i128::from(NANOS_PER_SECOND));
        Time { seconds: total.div_euclid(unit) as i64, nanos: total.rem_euclid(unit) as i32, ..self }.checked()
    }

    fn cycles(self) -> i64 {
        (self.seconds > 2 * CYCLE_SECONDS).into()
    }

    /// Returns the year, and a date and time that are right in all but the year.
    fn local(self, offset: i32) -> (i64, DateTime) {
        let seconds = self.seconds - self.cycles() * CYCLE_SECONDS + i64::from(offset);
        let local = EPOCH.saturating_add(SignedDuration::from_secs(seconds));
        (i64::from(local.year()) + 400 * self.cycles(), local)
    }

    /// A zone is a name or a UTC offset such as `-05:00`.
    fn offset_in(self, zone: &str) -> Option<i32> {
        match zone {
            "" | "Local" => Some(0),
            _ if zone.contains(':') => parse_offset(zone),
            _ => {
                let instant = Timestamp::from_second(self.seconds - self.cycles() * CYCLE_SECONDS).ok()?;
                let rules =
                    TimeZoneDatabase::bundled().get(zone).ok().filter(|rules| rules.iana_name() == Some(zone))?;
                Some(rules.to_offset(instant).seconds())
            }
        }
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((year, local), fraction) = (self.local(self.offset), format!(".{:09}", self.nanos));
        let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
        write!(f, "{year:04}-{}{fraction}", local.strftime("%m-%dT%H:%M:%S"))?;
        match self.offset.abs() / 60 {
            0 => f.write_str("Z"),
            minutes => write!(f, "{}{:02}:{:02}", if self.offset < 0 { '-' } else { '+' }, minutes / 60, minutes % 60),
        }
    }
}

/// `90s`, `1.5s`
pub fn format_duration(nanos: i64) -> String {
    format!("{}s", (nanos / NANOS_PER_SECOND) as f64 + (nanos % NANOS_PER_SECOND) as f64 / 1e9)
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    let duration = |nanos: i128| i64::try_from(nanos).map(Cel::Duration).map_err(|_| "integer overflow");
    Ok(Some(match (name, args) {
        (ADD, [Cel::Time(time), Cel::Duration(nanos)] | [Cel::Duration(nanos), Cel::Time(time)]) => {
            time.shifted((*nanos).into())?
        }
        (ADD, [Cel::Duration(lhs), Cel::Duration(rhs)]) => duration(i128::from(*lhs) + i128::from(*rhs))?,
        (SUBTRACT, [Cel::Time(time), Cel::Duration(nanos)]) => time.shifted(-i128::from(*nanos))?,
        (SUBTRACT, [Cel::Time(lhs), Cel::Time(rhs)]) => duration(lhs.unix_nanos() - rhs.unix_nanos())?,
        (SUBTRACT, [Cel::Duration(lhs), Cel::Duration(rhs)]) => duration(i128::from(*lhs) - i128::from(*rhs))?,
        ("getHours", [Cel::Duration(nanos)]) => Cel::Int(nanos / NANOS_PER_SECOND / 3600),
        ("getMinutes", [Cel::Duration(nanos)]) => Cel::Int(nanos / NANOS_PER_SECOND / 60),
        ("getSeconds", [Cel::Duration(nanos)]) => Cel::Int(nanos / NANOS_PER_SECOND),
        ("getMilliseconds", [Cel::Duration(nanos)]) => Cel::Int(nanos / 1_000_000),
        (_, [Cel::Time(time)]) => return Ok(component(name, *time, 0)),
        (_, [Cel::Time(time), Cel::String(zone)]) if name.starts_with("get") => {
            let offset = time.offset_in(zone).ok_or_else(|| format!("unknown time zone {zone}"))?;
            return Ok(component(name, *time, offset));
        }
        _ => return Ok(None),
    }))
}

fn component(name: &str, time: Time, offset: i32) -> Option<Cel> {
    let (year, local) = time.local(offset);
    Some(Cel::Int(match name {
        "getFullYear" => year,
        "getMonth" => (local.month() - 1).into(),
        "getDate" => local.day().into(),
        "getDayOfMonth" => (local.day() - 1).into(),
        "getDayOfWeek" => local.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => (local.day_of_year() - 1).into(),
        "getHours" => local.hour().into(),
        "getMinutes" => local.minute().into(),
        "getSeconds" => local.second().into(),
        "getMilliseconds" => (time.nanos / 1_000_000).into(),
        _ => return None,
    }))
}

/// Returns the seconds of an offset such as `-05:30`.
fn parse_offset(text: &str) -> Option<i32> {
    let (hours, minutes) = text.split_once(':')?;
    let minutes = i32::from(minutes.parse::<i16>().ok()?);
    Some(i32::from(hours.parse::<i16>().ok()?) * 3600 + if text.starts_with('-') { -60 } else { 60 } * minutes)
}
