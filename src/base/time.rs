//! Points in time and durations, and their text forms.
//!
//! [`Instant`] is monotonic and local to one process; [`WallTime`] is wall-clock time. They are separate types so that
//! they cannot be mixed. This module never reads a clock: `edge` reads it once for each event and passes the value in.
//! (Model: smoltcp `time.rs`.)

use std::fmt;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{OffsetDateTime, UtcDateTime};

/// Seconds from the start of year 1, where Go's binary time format counts from, to the Unix epoch.
pub(crate) const GO_EPOCH_SECONDS: i64 = 62_135_596_800;

/// A monotonic point in time, nanoseconds since the process (or the simulated world) began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The beginning.
    pub const ZERO: Instant = Instant(0);

    /// From nanoseconds since the beginning.
    pub const fn from_nanos(nanos: u64) -> Instant {
        Instant(nanos)
    }

    /// Nanoseconds since the beginning.
    pub(crate) const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is not earlier.
    pub(crate) fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    /// Saturates at the end of time (584 years).
    fn add(self, rhs: Duration) -> Instant {
        let nanos = u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX);
        Instant(self.0.saturating_add(nanos))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;

    /// Saturates at zero.
    fn sub(self, rhs: Instant) -> Duration {
        self.since(rhs)
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}s", self.0 / 1_000_000_000, self.0 / 1_000_000 % 1000)
    }
}

/// A calendar time: nanoseconds since the Unix epoch, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(i64);

/// ISO 8601's basic form.
const BASIC: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");
/// IMF-fixdate (RFC 9110 section 5.6.7).
const HTTP: &[BorrowedFormatItem<'_>] =
    format_description!("[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT");

impl WallTime {
    /// From nanoseconds since the Unix epoch.
    pub const fn from_unix_nanos(nanos: i64) -> WallTime {
        WallTime(nanos)
    }

    /// Nanoseconds since the Unix epoch.
    pub(crate) const fn unix_nanos(self) -> i64 {
        self.0
    }

    /// Whole seconds since the Unix epoch, rounded down.
    pub(crate) const fn unix_seconds(self) -> i64 {
        self.0.div_euclid(1_000_000_000)
    }

    /// The nanoseconds within the second, 0 to 999,999,999.
    pub(crate) const fn subsec_nanos(self) -> u32 {
        self.0.rem_euclid(1_000_000_000) as u32
    }

    /// RFC 3339 in UTC with as many fractional digits as are needed, as Go's `RFC3339Nano` prints it.
    pub(crate) fn rfc3339(self) -> String {
        format_rfc3339(self.unix_seconds(), self.subsec_nanos())
    }

    /// Reads a time in RFC 3339.
    pub(crate) fn from_rfc3339(text: &str) -> Option<WallTime> {
        OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos().try_into().ok().map(WallTime)
    }

    /// Formats the time in ISO 8601's basic form, in whole seconds and UTC: `20261122T031500Z`. These strings sort
    /// chronologically.
    pub(crate) fn basic_utc(self) -> String {
        self.format(BASIC)
    }

    /// Reads what [`WallTime::basic_utc`] writes; `None` for any other text.
    pub(crate) fn from_basic_utc(text: &str) -> Option<WallTime> {
        WallTime::parse(text, BASIC)
    }

    /// Formats the time as an HTTP date: `Sun, 06 Nov 1994 08:49:37 GMT`.
    pub(crate) fn http_date(self) -> String {
        self.format(HTTP)
    }

    /// Reads what [`WallTime::http_date`] writes; `None` for any other text.
    pub(crate) fn from_http_date(text: &str) -> Option<WallTime> {
        WallTime::parse(text, HTTP)
    }

    fn format(self, form: &[BorrowedFormatItem<'_>]) -> String {
        let utc = UtcDateTime::from_unix_timestamp(self.unix_seconds()).expect("a WallTime is between 1677 and 2262");
        utc.format(form).expect("a time has every part of our forms")
    }

    fn parse(text: &str, form: &[BorrowedFormatItem<'_>]) -> Option<WallTime> {
        let nanos = UtcDateTime::parse(text, form).ok()?.unix_timestamp_nanos();
        Some(WallTime(nanos.try_into().ok()?)).filter(|time| time.format(form) == text)
    }
}

/// RFC 3339 in UTC for `seconds` since the Unix epoch (any year from 1 on) and nanoseconds within the second.
pub(crate) fn format_rfc3339(seconds: i64, nanos: u32) -> String {
    // `time` ends with the year 9999, but a peer can send any `i64`. The calendar repeats every 400 years.
    const CYCLE_SECONDS: i64 = 146_097 * 86_400;
    let utc = UtcDateTime::from_unix_timestamp(seconds.rem_euclid(CYCLE_SECONDS)).expect("between 1970 and 2370");
    let ((year, month, day), (hour, minute, second)) = (utc.to_calendar_date(), utc.as_hms());
    let (year, month) = (i64::from(year) + 400 * seconds.div_euclid(CYCLE_SECONDS), u8::from(month));
    let mut text = String::with_capacity("0000-00-00T00:00:00.000000000Z".len());
    push_padded::<4>(&mut text, year);
    for (separator, number) in [('-', month), ('-', day), ('T', hour), (':', minute), (':', second)] {
        text.push(separator);
        push_padded::<2>(&mut text, number.into());
    }
    if nanos != 0 {
        text.push('.');
        push_padded::<9>(&mut text, nanos.into());
        text.truncate(text.trim_end_matches('0').len());
    }
    text.push('Z');
    text
}

/// Appends a number with leading zeros. Every line of the audit log has a time, and `format!` takes several times as long.
fn push_padded<const DIGITS: usize>(text: &mut String, number: i64) {
    let (mut digits, mut rest) = ([0; DIGITS], number.cast_unsigned());
    for digit in digits.iter_mut().rev() {
        (*digit, rest) = (b'0' + (rest % 10) as u8, rest / 10);
    }
    if rest == 0 { text.extend(digits.map(char::from)) } else { text.push_str(&format!("{number:0DIGITS$}")) }
}

/// A wall clock that does not jump. It starts from the system's wall clock and advances with the monotonic clock, so
/// setting the system clock in either direction does not affect deadlines that depend on it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SteadyTime {
    anchor: Option<(Instant, i64)>,
}

impl SteadyTime {
    /// Returns a clock that reads `unix_nanos` at the instant `at`.
    #[cfg(feature = "server")]
    pub(crate) fn starting_at(at: Instant, unix_nanos: i64) -> SteadyTime {
        SteadyTime { anchor: Some((at, unix_nanos)) }
    }

    /// Returns the time in nanoseconds since the Unix epoch, never below `floor` or an earlier reading.
    ///
    /// `floor` is the time that the previous leader reached. If `follows` is true, nothing depends on this clock, and
    /// it jumps forward to `wall`. Otherwise not even the first reading jumps ahead of a positive `floor`.
    pub(crate) fn read(&mut self, now: Instant, wall: WallTime, floor: i64, follows: bool) -> i64 {
        let steady = match self.anchor {
            // Deadlines already depend on the previous leader's time, so continue from there.
            None if floor > 0 && !follows => floor,
            None => wall.0,
            Some((at, time)) => time.saturating_add(i64::try_from(now.since(at).as_nanos()).unwrap_or(i64::MAX)),
        };
        let ahead = if follows { wall.0 } else { i64::MIN };
        let time = steady.max(floor).max(ahead);
        if self.anchor.is_none() || time != steady {
            self.anchor = Some((now, time));
        }
        time
    }
}

/// The source of time for `edge`. Sans-IO modules take `now` as an argument instead.
pub trait Clock {
    /// The monotonic time.
    fn now(&self) -> Instant;
    /// The calendar time.
    fn wall(&self) -> WallTime;
}

/// Reads a duration as operators write it: numbers with a unit (`w`, `d`, `h`, `m`, `s`, `ms`, `us`, `ns`), one after
/// another, the numbers with or without a fraction: `"5s"`, `"1m30s"`, `"1.5s"`. A bare `"0"` is zero, and a day has 24
/// hours.
///
/// # Errors
/// A sentence that says what is wrong with the text.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let shown = super::secret::quoted(text);
    let wrong = |why: &str| format!("{shown} is not a duration: {why}, write for example \"5s\" or \"1m30s\"");
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.is_empty() {
        return Err(wrong("it is empty"));
    }
    let mut rest = text;
    let mut total_nanos: f64 = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let number: f64 = rest[..digits].parse().map_err(|_| wrong("a number is missing"))?;
        rest = &rest[digits..];
        let unit_len = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let scale = match &rest[..unit_len] {
            "w" => 6.048e14,
            "d" => 8.64e13,
            "h" => 3.6e12,
            "m" => 6e10,
            "s" => 1e9,
            "ms" => 1e6,
            "us" | "µs" => 1e3,
            "ns" => 1.0,
            "" => return Err(wrong("a unit is missing")),
            _ => return Err(wrong("the unit is none of w, d, h, m, s, ms, us and ns")),
        };
        total_nanos += number * scale;
        rest = &rest[unit_len..];
    }
    if !total_nanos.is_finite() || total_nanos > 9.2e18 {
        return Err(wrong("it is too long"));
    }
    Ok(Duration::from_nanos(total_nanos.round() as u64))
}

/// Reads a duration in a request to Nomad's or Consul's API. Go's syntax has neither days nor weeks.
#[cfg(feature = "server")]
pub(crate) fn parse_go_duration(text: &str) -> Option<Duration> {
    parse_duration(text).ok().filter(|_| !text.contains(['w', 'd']))
}

/// The shortest text that `parse_duration` reads back to the same value, in Go's style (`"1m30s"`, `"1.5s"`).
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".to_owned();
    }
    let fraction = |whole_nanos: u128, unit: u128, name: &str| {
        let mut text = format!("{}", whole_nanos / unit);
        let rest = whole_nanos % unit;
        if rest != 0 {
            let width = unit.ilog10() as usize;
            let digits = format!("{rest:0width$}");
            text.push('.');
            text.push_str(digits.trim_end_matches('0'));
        }
        text + name
    };
    match nanos {
        0..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => fraction(nanos, 1_000, "us"),
        1_000_000..1_000_000_000 => fraction(nanos, 1_000_000, "ms"),
        _ => {
            let hours = nanos / 3_600_000_000_000;
            let minutes = nanos / 60_000_000_000 % 60;
            let seconds = nanos % 60_000_000_000;
            let mut text = String::new();
            if hours > 0 {
                text += &format!("{hours}h");
            }
            if minutes > 0 {
                text += &format!("{minutes}m");
            }
            if seconds > 0 {
                text += &fraction(seconds, 1_000_000_000, "s");
            }
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_and_print_alike() {
        for (text, nanos) in [
            ("5s", 5_000_000_000u64),
            ("1m30s", 90_000_000_000),
            ("1.5s", 1_500_000_000),
            ("250ms", 250_000_000),
            ("1h", 3_600_000_000_000),
            ("1.5us", 1_500),
            ("7ns", 7),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
            assert_eq!(format_duration(Duration::from_nanos(nanos)), text);
        }
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
        for bad in ["", "5", "s", "5x", "1..5s", "-1s", "5 s", "1e3s", "999999999999h"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    #[cfg(feature = "server")]
    fn days_and_weeks_are_read_but_not_in_requests() {
        for (text, hours) in [("7d", "168h"), ("1d12h", "36h"), ("0.5d", "12h"), ("2w", "336h")] {
            assert_eq!((parse_duration(text).ok(), parse_go_duration(text)), (parse_go_duration(hours), None));
            assert_eq!(format_duration(parse_duration(text).unwrap()), hours);
        }
    }

    #[test]
    fn basic_times_read_and_print_alike() {
        let at = |seconds: i64| WallTime::from_unix_nanos(seconds * 1_000_000_000);
        for (seconds, text) in [
            (0, "19700101T000000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (951_868_800, "20000301T000000Z"),
            (1_795_317_300, "20261122T031500Z"),
            (4_107_542_400, "21000301T000000Z"),
            (-1, "19691231T235959Z"),
        ] {
            assert_eq!(at(seconds).basic_utc(), text);
            assert_eq!(WallTime::from_basic_utc(text), Some(at(seconds)), "{text}");
        }
        for bad in [
            "",
            "20261122T031500",
            "20261122T031500z",
            "20261122 031500Z",
            "20261322T031500Z",
            "20260229T000000Z",
            "20261122T240000Z",
            "20261122T031560Z",
            "2026112\u{e4}031500Z",
            "+0261122T031500Z",
            "99991122T031500Z",
        ] {
            assert_eq!(WallTime::from_basic_utc(bad), None, "{bad}");
        }
    }

    #[test]
    fn dates_of_http_read_and_print_alike() {
        for seconds in [0, 784_111_777, 951_782_400, 1_795_317_300, 4_107_542_400] {
            let time = WallTime::from_unix_nanos(seconds * 1_000_000_000);
            assert_eq!(WallTime::from_http_date(&time.http_date()), Some(time));
        }
        for bad in [
            "",
            "yesterday",
            "Mon, 06 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 CET",
            "Sun, 6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 GMT ",
            "Sunday, 06-Nov-94 08:49:37 GMT",
        ] {
            assert_eq!(WallTime::from_http_date(bad), None, "{bad}");
        }
    }

    #[test]
    fn calendar_times_print_as_go_prints_them() {
        assert_eq!(WallTime::from_unix_nanos(0).rfc3339(), "1970-01-01T00:00:00Z");
        assert_eq!(WallTime::from_unix_nanos(1_795_261_300_539_945_900).rfc3339(), "2026-11-21T11:41:40.5399459Z");
        assert_eq!(format_rfc3339(-62_135_596_800, 0), "0001-01-01T00:00:00Z");
        assert_eq!(WallTime::from_unix_nanos(951_782_400_000_000_000).rfc3339(), "2000-02-29T00:00:00Z");
    }

    #[test]
    fn years_beyond_four_digits_are_printed() {
        assert_eq!(format_rfc3339(253_402_300_800, 0), "10000-01-01T00:00:00Z");
        assert_eq!(format_rfc3339(i64::MAX, 0), "292277026596-12-04T15:30:07Z");
        assert_eq!(format_rfc3339(i64::MIN, 0), "-292277022657-01-27T08:29:52Z");
    }

    #[test]
    fn dates_of_http_have_one_form() {
        // RFC 9110 section 5.6.7 has the first as its example.
        for (seconds, text) in [
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (-1, "Wed, 31 Dec 1969 23:59:59 GMT"),
            (1_709_164_799, "Wed, 28 Feb 2024 23:59:59 GMT"),
            (1_709_164_800, "Thu, 29 Feb 2024 00:00:00 GMT"),
        ] {
            assert_eq!(WallTime::from_unix_nanos(seconds * 1_000_000_000).http_date(), text);
        }
    }

    #[test]
    fn instants_saturate() {
        assert_eq!(Instant::ZERO - (Instant::ZERO + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!((Instant::ZERO + Duration::MAX).as_nanos(), u64::MAX);
        assert_eq!((Instant::ZERO + Duration::from_millis(1250)).to_string(), "1.250s");
    }

    // R7.17: no lock ends early because a calendar was set.
    #[test]
    fn steady_time_is_not_disturbed_by_a_calendar_that_is_set() {
        let mut time = SteadyTime::default();
        let at = |seconds: u64| Instant::ZERO + Duration::from_secs(seconds);
        let wall = |seconds: i64| WallTime::from_unix_nanos(seconds * 1_000_000_000);
        for (now, set, floor, follows, expected) in [
            (0, 1000, 0, false, 1000),
            (5, 1005, 0, false, 1005),
            (6, 4606, 0, false, 1006),
            (7, 0, 0, false, 1007),
            (7, 0, 1200, false, 1200),
            (8, 0, 0, true, 1201),
            (9, 4609, 0, true, 4609),
            (10, 9, 0, true, 4610),
        ] {
            assert_eq!(
                time.read(at(now), wall(set), floor * 1_000_000_000, follows),
                expected * 1_000_000_000,
                "t={now}"
            );
        }
    }

    // R8.3: a leader whose calendar is ahead ends no lock that it found.
    #[test]
    fn steady_time_continues_from_inherited_time_without_a_jump() {
        let (now, wall) = (Instant::ZERO + Duration::from_secs(5), WallTime::from_unix_nanos(9_000));
        assert_eq!(SteadyTime::default().read(now, wall, 1_000, false), 1_000);
        assert_eq!(SteadyTime::default().read(now, wall, 1_000, true), 9_000);
        let mut time = SteadyTime::default();
        time.read(now, wall, 1_000, false);
        assert_eq!(time.read(now + Duration::from_nanos(7), wall, 1_000, false), 1_007);
    }
}
