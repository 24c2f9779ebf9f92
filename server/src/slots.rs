//! Computes the slots of a schedule.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_machine::delta::Command;
use quorate_service::{Millis, Refusal, codec};
use quorate_services::schedules::{self, MAX_CRON_BYTES, Timing};

/// The year 4970, in seconds. croner searches until the year 5000, and every kind of year occurs from here on.
/// So a search from here finds out cheaply whether an expression ever matches.
const LAST_YEARS: i64 = 3_000 * 31_556_952;
/// The start of 2024, a leap year, in seconds.
const LEAP_YEAR: i64 = 1_704_067_200;

/// Why a schedule has no next slot, or is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TimingError {
    #[error("{0:?} is not a cron expression with five fields, such as \"0 3 * * *\": {1}")]
    Cron(String, croner::CronError),
    #[error("there is no time zone {0:?}; use an IANA name, such as Europe/Berlin")]
    Zone(String),
    #[error("no future date matches the cron expression {0:?}")]
    Never(String),
    #[error(
        "cron programs disagree about the days of {given:?}. To fire when both the day and the weekday match, \
         as Debian's cron does, write {both:?}. To fire when either matches, write {either:?}"
    )]
    Ambiguous { given: String, both: String, either: String },
    #[error("a schedule needs a cron expression or an interval")]
    Missing,
}

/// The first slot after `time`.
///
/// As in Vixie cron, a fixed local time that daylight saving skips fires right after the gap, and one that
/// it repeats fires once. An expression with `*` as its minute or hour follows the elapsed time.
pub(crate) fn first_after(timing: &Timing, time: Millis) -> Result<Millis, TimingError> {
    let Some(expression) = &timing.cron else {
        let every = timing.every_ms.filter(|every| *every > 0).ok_or(TimingError::Missing)?;
        return Ok((time / every + 1).saturating_mul(every));
    };
    let cron = parse(expression).map_err(|error| TimingError::Cron(expression.clone(), error))?;
    let zone = match &timing.tz {
        Some(name) => TimeZone::get(name).map_err(|_| TimingError::Zone(name.clone()))?,
        None => TimeZone::UTC,
    };
    let after = |second| {
        let start = Timestamp::from_second(second).ok()?.to_zoned_datetime(zone.clone());
        Millis::try_from(cron.find_next_occurrence(&start, false).ok()?.timestamp().as_millisecond()).ok()
    };
    let next = after(LAST_YEARS).and_then(|_| after((time / 1_000).cast_signed()));
    next.ok_or_else(|| TimingError::Never(expression.clone()))
}

fn parse(expression: &str) -> Result<Cron, croner::CronError> {
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true).build().parse(expression)
}

/// Shows the first `count` slots after `time` as local times, with their weekdays and their zone.
pub fn preview(timing: &Timing, mut time: Millis, count: usize) -> Vec<String> {
    let name = timing.tz.as_deref().unwrap_or("UTC");
    let next = || {
        time = first_after(timing, time).ok()?;
        let slot = Timestamp::from_millisecond(time.cast_signed())
            .ok()?
            .to_zoned_datetime(TimeZone::get(name).ok()?);
        Some(format!("{} {name}", slot.strftime("%a %Y-%m-%d %H:%M:%S")))
    };
    std::iter::from_fn(next).take(count).collect()
}

/// Refuses an expression that Debian's cron fires on other days. If the day or the weekday begins with `*`, it
/// wants both to match. Here, either is enough, unless one is a plain `*` or the weekday begins with `+`.
fn check_one_reading(expression: &str) -> Result<(), TimingError> {
    let [minute, hour, day, month, weekday] = Vec::from_iter(expression.split_whitespace())[..] else {
        return Ok(());
    };
    let has_star = day.starts_with('*') || weekday.starts_with('*');
    let is_unrestricted = |field| matches!(field, "*" | "?");
    if !has_star || is_unrestricted(day) || is_unrestricted(weekday) || weekday.starts_with('+') {
        return Ok(());
    }
    // The readings still agree if both fields match every day, as `*/1` does.
    if first_days(&format!("{day} {month} {weekday}")) == first_days(&format!("{day} {month} +{weekday}")) {
        return Ok(());
    }
    let days = day.replace('*', "1-31");
    let weekdays = weekday.replace('*', "0-6");
    Err(TimingError::Ambiguous {
        given: expression.to_owned(),
        both: format!("{minute} {hour} {day} {month} +{weekday}"),
        either: format!("{minute} {hour} {days} {month} {weekdays}"),
    })
}

/// The first 366 days that match the last three fields of an expression. They span at least a leap year.
fn first_days(fields: &str) -> Option<Vec<Timestamp>> {
    let start = Timestamp::from_second(LEAP_YEAR).ok()?.to_zoned_datetime(TimeZone::UTC);
    Some(
        parse(&format!("0 12 {fields}"))
            .ok()?
            .iter_after(start)
            .take(366)
            .map(|day| day.timestamp())
            .collect(),
    )
}

/// Checks a command of the service `schedules`. Refuses a new schedule whose slots cannot be computed, or
/// are ambiguous. `apply` cannot check that.
pub(crate) fn check(command: &Command, now: Millis) -> Result<(), Refusal> {
    match codec::decode(&command.body) {
        Ok(schedules::Command::Add(schedule))
            if schedule.timing.cron.as_ref().is_some_and(|cron| cron.len() <= MAX_CRON_BYTES) =>
        {
            let refusal = |text: String| Refusal::new("bad_timing", text).with_status(400);
            first_after(&schedule.timing, now).map_err(|error| refusal(error.to_string()))?;
            if let Some(expression) = &schedule.timing.cron {
                check_one_reading(expression).map_err(|error| refusal(error.to_string()))?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(time: &str) -> Millis {
        time.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned()
    }

    /// Checks that `slots` are the first ones after `start`, in Berlin.
    #[track_caller]
    fn check(cron: &str, start: &str, slots: &[&str]) {
        let timing = Timing::cron(cron, Some("Europe/Berlin".to_owned()));
        let mut time = millis(start);
        for slot in slots {
            time = first_after(&timing, time).unwrap();
            assert_eq!(time, millis(slot), "{slot}");
        }
    }

    #[test]
    fn a_skipped_local_time_fires_after_the_gap() {
        check("30 2 * * *", "2027-03-27T12:00+01:00", &["2027-03-28T03:00+02:00", "2027-03-29T02:30+02:00"]);
    }

    #[test]
    fn a_repeated_local_time_fires_once() {
        let slots = ["2027-10-31T02:30+02:00", "2027-10-31T14:30+01:00"];
        check("30 2,14 * * *", "2027-10-31T00:00+02:00", &slots);
        // A primary that takes over during the second pass does not go back.
        check("30 2,14 * * *", "2027-10-31T02:10+01:00", &slots[1..]);
    }

    #[test]
    fn a_wildcard_continues_through_the_repeated_hour() {
        let slots = ["2027-10-31T02:30+02:00", "2027-10-31T02:00+01:00", "2027-10-31T02:30+01:00"];
        check("*/30 * * * *", "2027-10-31T02:00:00.999+02:00", &slots);
    }

    #[test]
    fn a_step_may_begin_at_a_number() {
        check(
            "5/30 3 * * *",
            "2027-01-04T00:00+01:00",
            &["2027-01-04T03:05+01:00", "2027-01-04T03:35+01:00"],
        );
    }

    #[test]
    fn in_a_stored_schedule_a_step_in_the_day_and_a_weekday_match_either() {
        let timing = Timing::cron("0 3 */2 * 5", Some("Europe/Berlin".to_owned()));
        assert_eq!(
            preview(&timing, millis("2027-01-04T12:00Z"), 1),
            ["Tue 2027-01-05 03:00:00 Europe/Berlin"]
        );
    }

    #[test]
    fn only_an_expression_with_two_readings_is_refused() {
        for cron in ["0 3 */2 * *", "0 3 1 * 5", "0 3 */2 * +5", "0 3 */1 * */1", "0 3 5,*/2 * 5", "@daily"] {
            assert!(check_one_reading(cron).is_ok(), "{cron}");
        }
        for cron in ["0 3 */2 * 5", "0 3 1 * */2", "0 3 */1 * 5", "0 3 */2 * */2", "0 3 1-28 2 */1"] {
            let Err(TimingError::Ambiguous { both, either, .. }) = check_one_reading(cron) else {
                panic!("{cron} is accepted")
            };
            assert!(check_one_reading(&both).is_ok() && check_one_reading(&either).is_ok(), "{cron}");
            let slots = |cron: &str| preview(&Timing::cron(cron, None), 0, 100);
            assert_eq!(slots(&either), slots(cron));
            assert_ne!(slots(&both), slots(cron));
        }
    }

    #[test]
    fn a_rare_date_is_found() {
        check("0 0 29 2 *", "2028-03-01T00:00+01:00", &["2032-02-29T00:00+01:00"]);
    }

    #[test]
    fn an_interval_has_its_slots_at_its_multiples() {
        let next = |time| first_after(&Timing::every(1_000), time).unwrap();
        assert_eq!([next(4_999), next(5_000)], [5_000, 6_000]);
    }

    #[test]
    fn errors_name_their_cause() {
        let error = |cron, tz: &str| first_after(&Timing::cron(cron, Some(tz.to_owned())), 0).unwrap_err();
        for cron in ["", "* * * *", "* * * * * *", "61 * * * *", "*/0 * * * *", "é * * * *"] {
            assert!(matches!(error(cron, "UTC"), TimingError::Cron(..)), "{cron}");
        }
        assert!(matches!(error("0 0 30 2 *", "UTC"), TimingError::Never(_)));
        assert!(matches!(error("0 0 * * *", "../etc/passwd"), TimingError::Zone(_)));
    }
}
