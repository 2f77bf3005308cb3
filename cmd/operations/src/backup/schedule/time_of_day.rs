//! Moves the runs of a schedule whose interval is whole days to a time of day.

use std::{env, fs};

use jiff::{
    Timestamp,
    civil::Time,
    tz::{TimeZone, TimeZoneDatabase},
};

pub const DAY_SECONDS: i64 = 86_400;
const SYSTEM_ZONE_FILE: &str = "/etc/localtime";

#[derive(Clone)]
pub struct TimeOfDay {
    time: Time,
    zone: TimeZone,
}

impl TimeOfDay {
    /// In the time zone that `TZ` names, or else in the machine's, or else in UTC.
    pub fn local(time: Time) -> TimeOfDay {
        let named = env::var("TZ").ok().and_then(|name| {
            TimeZoneDatabase::bundled().get(name.trim_start_matches(':')).or_else(|_| TimeZone::posix(&name)).ok()
        });
        let system = || TimeZone::tzif("Local", &fs::read(SYSTEM_ZONE_FILE).ok()?).ok();
        TimeOfDay { time, zone: named.or_else(system).unwrap_or(TimeZone::UTC) }
    }

    /// Returns the seconds from a run at `since` to the next one, which differ from `interval` by about half a day at
    /// most. So no run is overdue, and servers in different time zones add none.
    pub fn delay_after(&self, since: i64, interval: i64) -> i64 {
        self.next_after(since + interval - DAY_SECONDS / 2).map_or(interval, |next| next - since)
    }

    fn next_after(&self, earliest: i64) -> Option<i64> {
        let today = self.zone.to_datetime(Timestamp::from_second(earliest).ok()?).date();
        let times = [today, today.tomorrow().ok()?].map(|date| self.zone.to_timestamp(date.to_datetime(self.time)));
        times.into_iter().flatten().map(Timestamp::as_second).find(|time| *time > earliest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_run_is_at_the_time_nearest_to_the_interval() {
        let zone = TimeZoneDatabase::bundled().get("Europe/Berlin").expect("a zone");
        let night = TimeOfDay { time: Time::constant(2, 30, 0, 0), zone };
        let second = |text: &str| text.parse::<Timestamp>().expect("a time").as_second();
        for (last, days, expected) in [
            ("2027-01-08T10:00+01", 1, "2027-01-09T02:30+01"),
            ("2027-01-08T23:00+01", 1, "2027-01-10T02:30+01"),
            ("2027-01-09T02:31+01", 1, "2027-01-10T02:30+01"),
            ("2027-01-09T02:31+01", 7, "2027-01-16T02:30+01"),
            // The hour is skipped in spring, and repeated in autumn.
            ("2027-03-27T02:30+01", 1, "2027-03-28T03:30+02"),
            ("2027-10-31T02:30+02", 1, "2027-11-01T02:30+01"),
        ] {
            assert_eq!(second(last) + night.delay_after(second(last), days * DAY_SECONDS), second(expected), "{last}");
        }
    }
}
