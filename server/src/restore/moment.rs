//! The argument T: a moment in the history of a cluster.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use quorate_backup::Point;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_machine::span;

/// Explains T in `--help`.
pub const HELP: &str = "\
T is a revision, a time with its zone such as 2026-12-28T14:05:00Z or '2026-12-28 15:05:00+01:00', an
age such as 10m, or `end` for the end of the archive.";

/// The argument T.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// After the delta with this revision.
    Revision(u64),
    /// After the deltas up to this logged time, in milliseconds since 1970.
    Time(u64),
    /// The end of the archive.
    End,
}

impl Moment {
    /// Parses a moment that means the same on every machine and at every start.
    ///
    /// # Errors
    /// For an age, for `end`, and for text that is no moment.
    pub fn fixed(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(moment @ Self::Revision(_)) => Ok(moment),
            Ok(moment @ Self::Time(_)) if span::parse(quorate_text::trim(text)).is_err() => Ok(moment),
            _ => Err("give a revision, or a time with its zone, such as 2026-12-28T14:05:00Z".to_owned()),
        }
    }

    /// Whether `point` is before, at or after this moment.
    pub fn place_of(self, point: Point) -> Ordering {
        match self {
            Self::Revision(revision) => point.revision.cmp(&revision),
            Self::Time(time_ms) => point.time_ms.cmp(&time_ms),
            Self::End => Ordering::Less,
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = quorate_text::trim(text);
        if text == "end" {
            return Ok(Self::End);
        }
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        if let Ok(age) = span::parse(text) {
            return Ok(Self::Time(SystemClock.wall().saturating_sub(age.as_millis() as u64)));
        }
        let zoned = text.replacen('T', " ", usize::from(text.get(10..11) == Some("T")));
        let zoned = zoned.replace("UTC", "+00").replace(['Z', 'z'], "+00").replace('\u{2212}', "-");
        let formats = ["%F %T%.f %:::z", "%F %T%.f %z", "%F %R %:::z", "%F %R %z"];
        let time = formats.iter().find_map(|format| Timestamp::strptime(format, &zoned).ok());
        time.and_then(|time| time.as_millisecond().try_into().ok()).map(Self::Time).ok_or_else(|| {
            "give a revision, an age such as 10m, or a time with its zone, such as 2026-12-28T14:05:00Z"
                .to_owned()
        })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(ms) => f.write_str(&zoned(*ms)),
            Self::End => f.write_str("the end of the archive"),
        }
    }
}

/// Formats a time as one word, which is valid as T.
pub fn zoned(time_ms: u64) -> String {
    utc(time_ms).replace(' ', "T") + "Z"
}

/// Formats milliseconds since 1970 as a date and a time in UTC.
pub fn utc(time_ms: u64) -> String {
    let time = Timestamp::from_millisecond(time_ms.try_into().unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%d %H:%M:%S%.3f").to_string()
}

/// Formats a revision with its time.
pub fn show(point: &Point) -> String {
    format!("revision {} ({})", point.revision, zoned(point.time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        let ms = 1_798_466_700_000;
        for text in [
            "2026-12-28T14:05:00Z",
            "2026-12-28 15:05+01:00",
            "2026-12-28 9:05 -05",
            "2026-12-28 09:05:00 -0500",
            "2026-12-28 14:05:00.000 UTC",
            &zoned(ms),
        ] {
            assert_eq!(text.parse(), Ok(Moment::Time(ms)), "{text}");
        }
        assert_eq!(["7", "end"].map(str::parse), [Ok(Moment::Revision(7)), Ok(Moment::End)]);
        assert!(matches!("10m".parse(), Ok(Moment::Time(time)) if time + 600_000 <= SystemClock.wall()));
        for bad in [
            "",
            "2026-12-28",
            "2026-12-28 14:05:00",
            "2026-12-28 14-05",
            "14:05",
            "-1",
            "1.5",
            "1969-01-01T00:00:00Z",
        ] {
            assert!(bad.parse::<Moment>().is_err(), "{bad}");
        }
    }
}
