//! [`Calendar`]: the times of a cron line, in the forms that crontabs, Kubernetes and Quartz accept.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use streamraft::__cli;

const FORMS: &str = "write five fields in quotes (minute, hour, day, month, weekday) such as '30 2 * * *', six with seconds first, \
    '@daily' or '@every 5m'";

/// Quotes and the byte-order mark have no meaning in a cron line. They come from YAML, unit files and web pages.
const QUOTES: [char; 8] = ['"', '\'', '`', '“', '”', '‘', '’', '\u{feff}'];

const MONTHS: &str =
    "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const WEEKDAYS: &str = "SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY";

/// The first and last value of each field from seconds to weekdays, and the names of its values.
const FIELDS: [(usize, usize, &str); 6] = [
    (0, 59, ""),
    (0, 59, ""),
    (0, 23, ""),
    (1, 31, ""),
    (1, 12, MONTHS),
    (0, 6, WEEKDAYS),
];

/// Seconds, minutes and hours.
const TIME_FIELDS: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    rule: Rule,
    /// `None`: UTC, because the machines may have different local zones.
    pub(crate) zone: Option<TimeZone>,
}

#[derive(Clone, Debug)]
enum Rule {
    Pattern(Box<Cron>),
    /// Multiples of this many seconds since 1970, so that all machines agree, whenever they started.
    Every(u64),
}

impl Calendar {
    /// Reads a line, which may begin with its own zone. An ambiguous line is refused, and the error names the form to use.
    pub(crate) fn parse(line: &str, zone: Option<TimeZone>) -> Result<Self, String> {
        let words = words(line);
        Self::parse_words(&words, zone).map_err(|problem| {
            // A line from a crontab ends with a command, which can hold a password. `problem` may quote that, too.
            let Some(end) = (0..words.len()).find(|at| !is_part_of_pattern(&words, *at)) else {
                return format!("{line:?}: {problem}");
            };
            let start = [&words[..end], &["..."]].concat().join(" ");
            format!("{start:?}: word {} is no part of a pattern, so leave out the user and the command: {FORMS}", end + 1)
        })
    }

    fn parse_words(mut words: &[&str], mut zone: Option<TimeZone>) -> Result<Self, String> {
        if let Some((key, name)) = words.first().and_then(|it| it.split_once('='))
            && matches!(&*key.to_ascii_uppercase(), "CRON_TZ" | "TZ")
        {
            let own = parse_zone(name)?;
            if zone.is_some_and(|other| other.iana_name() != own.iana_name()) {
                return Err("another time zone is set, too: remove one of the two".to_owned());
            }
            zone = Some(own);
            words = &words[1..];
        }
        let rule = match words {
            [first, period @ ..] if first.eq_ignore_ascii_case("@every") => {
                let period = __cli::duration(&period.join(" "))?;
                if period.is_zero() || period.subsec_nanos() != 0 {
                    return Err("the period must be whole seconds, as in '@every 5m'".to_owned());
                }
                Rule::Every(period.as_secs())
            }
            words => Rule::Pattern(Box::new(parse_pattern(words)?)),
        };
        let doubt = doubt_of_zone(zone.as_ref()).or_else(|| doubt_of_pattern(words));
        doubt.map_or(Ok(Self { rule, zone }), Err)
    }

    /// The first time after this one.
    pub(crate) fn next(&self, after: SystemTime) -> Option<SystemTime> {
        match &self.rule {
            Rule::Pattern(cron) => {
                let next = cron.find_next_occurrence(&self.local(after)?, false).ok()?;
                next.timestamp().try_into().ok()
            }
            Rule::Every(period) => {
                let periods = after.duration_since(UNIX_EPOCH).ok()?.as_secs() / period;
                let next = Duration::from_secs(period.checked_mul(periods + 1)?);
                UNIX_EPOCH.checked_add(next)
            }
        }
    }

    /// A time on the clocks of the calendar's zone.
    pub(crate) fn local(&self, time: SystemTime) -> Option<ZonedDateTime> {
        let zone = self.zone.clone().unwrap_or(TimeZone::UTC);
        Some(Timestamp::try_from(time).ok()?.to_zoned_datetime(zone))
    }

    /// The next three times with their weekdays, so that a misread pattern shows at once. `None`: there is no further time.
    pub(crate) fn preview(&self, now: SystemTime) -> Option<String> {
        let times = std::iter::successors(self.next(now), |time| self.next(*time));
        let times = times.take(3).map_while(|time| self.local(time));
        let times: Vec<_> = times
            .map(|time| time.strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string())
            .collect();
        (!times.is_empty()).then(|| format!("the next times are {}", times.join(", ")))
    }
}

/// Whether the word at this index looks like a zone, a nickname, a period or a field, even if it is not a valid one.
fn is_part_of_pattern(words: &[&str], index: usize) -> bool {
    let word = words[index].to_ascii_uppercase();
    let is_period = words[..index]
        .iter()
        .any(|it| it.eq_ignore_ascii_case("@every"));
    let is_name = |letters: &str| {
        let mut names = MONTHS.split(' ').chain(WEEKDAYS.split(' '));
        letters.len() <= 1 || letters == "LW" || names.any(|it| letters.starts_with(&it[..3]))
    };
    word.starts_with('@')
        || index == 0 && (word.starts_with("CRON_TZ=") || word.starts_with("TZ="))
        || is_period && word.starts_with(|c: char| c.is_ascii_digit())
        || word.split(|c: char| !c.is_alphabetic()).all(is_name)
}

pub(crate) fn parse_zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name.trim_matches(QUOTES).trim()).map_err(|_| {
        format!("{name:?} is not a known time zone: write a name such as Europe/Berlin or UTC")
    })
}

fn doubt_of_zone(zone: Option<&TimeZone>) -> Option<String> {
    let name = zone?.iana_name()?;
    let is_local = ["localtime", "posixrules"].contains(&&*name.to_ascii_lowercase());
    is_local.then(|| format!("the zone {name:?} can differ between machines: write a name such as Europe/Berlin or UTC"))
}

/// Finds what other schedulers read differently, or what cannot mean what it seems to say.
fn doubt_of_pattern(words: &[&str]) -> Option<String> {
    if words.first()?.starts_with('@') {
        return None;
    }
    let has_seconds = words.len() > 5;
    for (word, (first, last, _)) in words.iter().zip(&FIELDS[usize::from(!has_seconds)..]) {
        let mut steps = word
            .split(',')
            .filter_map(|it| it.split_once('/')?.1.parse::<usize>().ok());
        if let Some(step) = steps.find(|step| *step > last - first + 1) {
            return Some(format!(
                "the step {step} exceeds its field, which has only the values {first} to {last}: write a period, such as '@every 90m'"
            ));
        }
    }
    let &[day, _, weekday, ..] = words.get(2 + usize::from(has_seconds)..)? else {
        return None;
    };
    let mut weekdays = weekday
        .split(',')
        .filter_map(|it| it.split(['/', '#']).next());
    if has_seconds && day == "?" && weekdays.any(|it| it.contains(|c: char| c.is_ascii_digit())) {
        return Some("Quartz counts Sunday as 1, and cron counts it as 0: write weekdays as names, such as MON-FRI".to_owned());
    }
    let days = [day, weekday];
    let are_alternatives =
        !weekday.starts_with('+') && !days.iter().any(|it| matches!(*it, "*" | "?"));
    (are_alternatives && days.iter().any(|it| it.starts_with("*/"))).then(|| {
        "schedulers disagree on whether both day fields must match if one begins with */: for both, put + before the weekday, as in \
         '0 0 */2 * +MON', and for either, write a range, as in '0 0 1-31/2 * MON'".to_owned()
    })
}

/// The words of a line, without the quotes around them.
pub(crate) fn words(line: &str) -> Vec<&str> {
    let words = line.split_whitespace().map(|it| it.trim_matches(QUOTES));
    words.filter(|it| !it.is_empty()).collect()
}

fn parse_pattern(words: &[&str]) -> Result<Cron, String> {
    let is_nickname = words.first().is_some_and(|it| it.starts_with('@'));
    let fields = if is_nickname { 1 } else { 5 };
    let is_path =
        |word: &&str| word.contains('.') || word.starts_with(['/', '~']) && word.len() > 3;
    let has_path = words.iter().skip(fields).any(is_path);
    if has_path || words.len() > fields + 2 || is_nickname && words.len() > 1 {
        return Err(format!("leave out the user and the command: {FORMS}"));
    }
    if words.len() < fields {
        return Err(FORMS.to_owned());
    }
    let mut limits = FIELDS
        .iter()
        .enumerate()
        .skip(usize::from(words.len() == 5));
    let words = words.iter().map(|word| match limits.next() {
        Some((index, limits)) if !is_nickname => {
            let field = normalize(&word.to_ascii_uppercase(), *limits);
            match index < TIME_FIELDS {
                true => spell_out_steps(&field, limits.1),
                false => field,
            }
        }
        _ => (*word).to_owned(),
    });
    // As in Vixie cron, `30 2,14 * * *` runs once at each of its times, even on the days on which the clocks change.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
    let pattern = Vec::from_iter(words).join(" ");
    let parsed = parser.sloppy_ranges(true).build().parse(&pattern);
    parsed.map_err(|error| format!("{}: {FORMS}", error.to_string().trim_end_matches('.')))
}

/// Turns `2-14/6` and `2/6` into lists. `croner` takes any step for an interval, which loses a run when daylight saving time starts, and
/// doubles one when it ends. That is right only for a field that begins with `*`, as in Vixie cron.
fn spell_out_steps(field: &str, last: usize) -> String {
    let is_interval = field.starts_with('*');
    let spell_out = |item: &str| {
        let (range, step) = item.split_once('/')?;
        let (from, to) = match range.split_once('-') {
            Some((from, to)) => (from.parse().ok()?, to.parse().ok()?),
            None if range == "*" && !is_interval => (0, last),
            None => (range.parse().ok()?, last),
        };
        let step = step.parse().ok().filter(|step| *step > 0)?;
        let values = (from <= to && to <= last).then(|| (from..=to).step_by(step))?;
        Some(Vec::from_iter(values.map(|it| it.to_string())).join(","))
    };
    let items = field.split(',');
    Vec::from_iter(items.map(|item| spell_out(item).unwrap_or(item.to_owned()))).join(",")
}

/// Shortens names such as `MONDAY`, and spells out ranges that wrap around, such as `22-2`.
fn normalize(field: &str, (first, last, names): (usize, usize, &str)) -> String {
    if let Some(field) = field.strip_prefix('+') {
        return format!(
            "+{}",
            normalize(field.trim_start_matches('+'), (first, last, names))
        );
    }
    let shorten = |part: &str| {
        let word = part.trim_end_matches(|c: char| !c.is_ascii_alphabetic());
        let name = names
            .split(' ')
            .find(|name| word.len() > 3 && name.starts_with(word));
        name.map_or(part.to_owned(), |name| part.replace(word, &name[..3]))
    };
    let field: String = field
        .split_inclusive([',', '-', '/', '#'])
        .map(shorten)
        .collect();
    let value = |text: &str| {
        let named = names.split(' ').position(|it| it.get(..3) == Some(text));
        let value = named.map(|index| first + index).or(text.parse().ok())?;
        // Sunday is 0 or 7.
        let is_valid = (first..=last).contains(&value) || names == WEEKDAYS && value == 7;
        is_valid.then_some(value)
    };
    let unwrap = |item: &str| {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let (from, to) = range.split_once('-')?;
        let (from, to) = (value(from)?, value(to)?);
        let step = step.parse().ok().filter(|step| *step > 0 && from > to)?;
        let values = (from..=last).chain(first..=to).step_by(step);
        Some(Vec::from_iter(values.map(|it| it.to_string())).join(","))
    };
    let items = field.split(',');
    Vec::from_iter(items.map(|item| unwrap(item).unwrap_or(item.to_owned()))).join(",")
}

/// `tests/registers/command.rs` includes this file to run these, so it imports no other module of the command.
#[cfg(test)]
mod tests {
    use streamraft::ManualLeadership;
    use tokio::time::{Instant, timeout};

    use super::*;

    /// A Friday.
    fn start() -> SystemTime {
        let start: Timestamp = "2027-01-01T00:00:01Z".parse().unwrap();
        start.try_into().unwrap()
    }

    fn times(line: &str) -> Vec<SystemTime> {
        let calendar = Calendar::parse(line, None).unwrap();
        let times = std::iter::successors(calendar.next(start()), |it| calendar.next(*it));
        times.take(40).collect()
    }

    #[test]
    fn a_line_is_read_as_people_have_it() {
        for (typed, plain) in [
            ("@every 5m", "*/5 * * * *"),
            ("@EVERY 1h30m", "@every 90M"),
            ("0/5 * * * *", "*/5 * * * *"),
            ("0 22-2 * * *", "0 0,1,2,22,23 * * *"),
            ("0 0 21-3/2,12 * * ?", "0 1,3,12,21,23 * * *"),
            ("0 9 * * Monday-friday", "0 9 * * 1-5"),
            ("0 9 * * tues,Thursday#2", "0 9 * * 2,4#2"),
            ("0 9 * * FRI-MON", "0 9 * * 0,1,5,6"),
            ("0 9 * * Saturday-Sunday", "0 9 * * 0,6"),
            ("0 9 * * 7-2", "0 9 * * 0-2"),
            ("0 0 30-2 November-feb *", "0 0 1,2,30,31 1,2,11,12 *"),
            ("\u{feff}\"30  2\t* * *'\r\n", "30 2 * * *"),
            ("“@daily”", "0 0 * * *"),
            ("TZ='UTC' \" 30 2 '*' * * \"", "30 2 * * *"),
            ("@every `5m`", "*/5 * * * *"),
            ("CRON_TZ=\"UTC\"\n30 2 * * *", "30 2 * * *"),
        ] {
            assert_eq!(times(typed), times(plain), "{typed}");
        }
    }

    #[test]
    fn a_line_that_cannot_be_read_is_refused_with_the_form_to_use() {
        for (line, remedy) in [
            ("", "five fields in quotes"),
            ("30", "five fields in quotes"),
            ("H 2 * * *", "five fields in quotes"),
            ("0 '1','2' * * *", "five fields in quotes"),
            ("0 25-2 * * *", "five fields in quotes"),
            ("0 22-2/0 * * *", "five fields in quotes"),
            ("0 9 * * Mondäy", "five fields in quotes"),
            ("30 2 * * * /usr/bin/backup", "leave out the user"),
            ("@daily root backup", "leave out the user"),
            ("@every 5", "needs a unit"),
            ("@every 0s", "whole seconds"),
            ("@reboot", "not a time"),
            ("CRON_TZ=Berlin 30 2 * * *", "Europe/Berlin"),
        ] {
            let error = Calendar::parse(line, None).unwrap_err();
            assert!(error.contains(remedy), "{line}: {error}");
        }
        let other = TimeZone::posix("CET-1").ok();
        let error = Calendar::parse("TZ=UTC @daily", other).unwrap_err();
        assert!(error.contains("remove one of the two"), "{error}");
    }

    /// The times within a day of both changes of the clocks in Berlin.
    fn times_around_changes(line: &str) -> Vec<SystemTime> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let calendar = Calendar::parse(line, Some(zone)).unwrap();
        let days = ["2027-03-27T12:00:00Z", "2027-10-30T12:00:00Z"].map(|start| {
            let start = SystemTime::try_from(start.parse::<Timestamp>().unwrap()).unwrap();
            let times = std::iter::successors(calendar.next(start), |it| calendar.next(*it));
            Vec::from_iter(times.take_while(|it| *it < start + Duration::from_secs(86_400)))
        });
        days.concat()
    }

    /// Only ranges that begin by 03:00 can contain the hour of the change, so a grid covers them without random numbers.
    #[test]
    fn a_range_with_a_step_equals_its_list_when_the_clocks_change() {
        let list = |from, to, step| {
            let values = (from..=to).step_by(step).map(|it: usize| it.to_string());
            Vec::from_iter(values).join(",")
        };
        let check = |range: String, list: String| {
            let times = times_around_changes(&range);
            assert_eq!(times, times_around_changes(&list), "{range}");
        };
        for (from, step) in (0..=3).flat_map(|from| [1, 2, 3, 6, 12].map(move |step| (from, step)))
        {
            for to in [3, 14, 23] {
                let hours = list(from, to, step);
                check(
                    format!("30 {from}-{to}/{step} * * *"),
                    format!("30 {hours} * * *"),
                );
            }
            let (hours, minutes) = (list(from, 23, step), list(from, 40, step));
            check(
                format!("0 0 {from}/{step} * * ?"),
                format!("0 {hours} * * *"),
            );
            check(
                format!("{from}-40/{step} 2 * * *"),
                format!("{minutes} 2 * * *"),
            );
        }
    }

    #[test]
    fn a_field_that_begins_with_a_number_equals_its_list_when_the_clocks_change() {
        for (line, list) in [
            ("30 2,*/6 * * *", "30 0,2,6,12,18 * * *"),
            ("30 1-2,*/12 * * *", "30 0,1,2,12 * * *"),
            ("5,*/30 2 * * *", "0,5,30 2 * * *"),
            ("5,*/30 30 2 * * *", "0,5,30 30 2 * * *"),
        ] {
            let times = times_around_changes(line);
            assert_eq!(times, times_around_changes(list), "{line}");
        }
    }

    #[test]
    fn a_step_after_a_wildcard_follows_the_clocks() {
        // The skipped 02:30 has no run, and the repeated one has two.
        let times = times_around_changes("30 */2 * * *");
        let count = |time: &str| {
            let time = SystemTime::try_from(time.parse::<Timestamp>().unwrap()).unwrap();
            times.iter().filter(|it| **it == time).count()
        };
        let changes = [
            "2027-03-28T01:00Z",
            "2027-10-31T00:30Z",
            "2027-10-31T01:30Z",
        ];
        assert_eq!(changes.map(count), [0, 1, 1]);
    }

    #[test]
    fn the_preview_shows_three_times_with_their_weekdays() {
        let preview = |line| Calendar::parse(line, None).unwrap().preview(start());
        let expected = "the next times are Fri 2027-01-01 02:30:00 UTC, Mon 2027-01-04 02:30:00 UTC, Tue 2027-01-05 02:30:00 UTC";
        assert_eq!(preview("30 2 * * 1-5").as_deref(), Some(expected));
        assert_eq!(preview("0 0 0 1 1 * 2020"), None);
    }

    /// The local times of the runs in Berlin within some hours. After the first minute, nobody leads for `outage` minutes.
    async fn runs(pattern: &str, from: &str, outage: u64, hours: u64) -> Vec<String> {
        // The rules, so that this test needs no database of time zones.
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let from = SystemTime::try_from(from.parse::<Timestamp>().unwrap()).unwrap();
        let (manual, start, mut runs) = (ManualLeadership::new(), Instant::now(), Vec::new());
        let calendar = Calendar::parse(pattern, Some(zone.clone())).unwrap();
        let schedule = manual.schedule(move |after| calendar.next(after));
        let schedule = schedule.clock(move || from + start.elapsed());
        let job = schedule.run(async |time, _| {
            let time = Timestamp::try_from(time)?.to_zoned_datetime(zone.clone());
            runs.push(time.strftime("%d. %H:%M%:z").to_string());
            Ok(())
        });
        let leaders = async {
            manual.grant();
            tokio::time::sleep(Duration::from_secs(60)).await;
            manual.revoke();
            tokio::time::sleep(Duration::from_secs(60 * outage)).await;
            manual.grant();
        };
        let time = Duration::from_secs(3_600 * hours);
        let _ = timeout(time, async { tokio::join!(job, leaders) }).await;
        runs
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_does_not_exist_runs_after_the_gap() {
        for pattern in ["30 2 * * *", "30 2,14 * * *"] {
            let runs = runs(pattern, "2027-03-28T01:00+01:00", 0, 3).await;
            assert_eq!(runs, ["28. 03:00+02:00"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_comes_twice_runs_once() {
        // With the longer outages, a leader comes between the two times, and after both.
        for outage in [0, 130, 170] {
            let runs = runs("30 2 * * *", "2026-10-25T01:00+02:00", outage, 4).await;
            assert_eq!(runs, ["25. 02:30+02:00"], "{outage}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_hourly_job_runs_in_both_hours() {
        let runs = runs("30 * * * *", "2026-10-25T02:00+02:00", 0, 2).await;
        assert_eq!(runs, ["25. 02:30+02:00", "25. 02:30+01:00"]);
    }
}
