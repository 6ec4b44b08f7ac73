//! The setting `new_cluster`, by which an operator declares that a service has never run. A date expires by itself, so a
//! setting that stays in a manifest does no harm when a volume or a register is lost later.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use humantime_serde::re::humantime::{format_rfc3339_seconds, parse_rfc3339};

use super::{ReplicaConfig, ReplicaError, invalid_setting, tidy};
use crate::config::FoundingPermit;
use crate::runtime::clock::date_token;
use crate::types::state::TOKENS_PER_SECOND;

const FIELD: &str = "new_cluster";

const DAY_SECONDS: u64 = 24 * 60 * 60;
const DAY_TOKENS: u64 = DAY_SECONDS * TOKENS_PER_SECOND;

/// When a replica may assume that its service is new.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Permission {
    Never,
    /// On this day, on the day before and on the day after, which covers every time zone.
    Around(Day),
    Always,
}

impl Permission {
    fn parse(value: &str) -> Option<Self> {
        match tidy(value) {
            "" => Some(Self::Never),
            value if value.eq_ignore_ascii_case("always") => Some(Self::Always),
            value => Day::parse(value).map(Self::Around),
        }
    }

    pub(crate) fn is_valid_on(self, today: Day) -> bool {
        self.valid().contains(&(today.0 * DAY_TOKENS))
    }

    /// The wall-clock times at which it is valid, as terms.
    fn valid(self) -> Range<u64> {
        match self {
            Self::Never => 0..0,
            Self::Around(day) => day.0.saturating_sub(1) * DAY_TOKENS..(day.0 + 2) * DAY_TOKENS,
            Self::Always => 0..u64::MAX,
        }
    }
}

/// Days since 1970, in UTC.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Day(u64);

impl Day {
    pub(crate) fn today() -> Self {
        Self(date_token() / DAY_TOKENS)
    }

    /// Ignores a time after the date, because some YAML tools append one to a date without quotes.
    fn parse(value: &str) -> Option<Self> {
        let date = value.split(['T', 't', ' ']).next()?;
        let midnight = parse_rfc3339(&format!("{date}T00:00:00Z")).ok()?;
        let seconds = midnight.duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(Self(seconds / DAY_SECONDS))
    }

    pub(crate) fn text(self) -> String {
        let midnight = UNIX_EPOCH + Duration::from_secs(self.0 * DAY_SECONDS);
        let mut text = format_rfc3339_seconds(midnight).to_string();
        text.truncate("YYYY-MM-DD".len());
        text
    }
}

impl ReplicaConfig {
    /// Declares that this service has never run. Not set by default.
    ///
    /// Give today's date, such as `2027-01-04`, which is valid from the day before until the day after, in UTC. For tests and
    /// throwaway data, give `always`.
    ///
    /// - Replicated state [founds an empty cluster](crate::guide::replicated_state#found-a-cluster) only if one node has a valid setting.
    ///   So does any other log that is built from these settings with [`parts`](Self::parts).
    /// - A replica that starts with a valid setting and finds no value in its register skips the
    ///   [first wait](crate::guide::deploy#start-scale-and-stop).
    ///
    /// Never compute the date in a start script. With a valid setting, unmounted volumes give an empty state, and a register's value
    /// that is deleted under a running leader gives a second leader.
    pub fn new_cluster(mut self, date: impl Into<String>) -> Self {
        self.new_cluster = Some(date.into());
        self
    }

    /// # Errors
    /// Fails if the setting is malformed. A date that has expired is no error.
    pub(crate) fn permission(&self) -> Result<Permission, ReplicaError> {
        let value = self.new_cluster.as_deref().unwrap_or_default();
        Permission::parse(value).ok_or_else(|| {
            let line = self.permission_line(Day::today());
            let problem = format!(
                "{value:?} is not a date: write {line} for a new service, or `always` for throwaway data"
            );
            invalid_setting(self.name(FIELD), problem)
        })
    }

    pub(crate) fn founding_permit(&self) -> Result<FoundingPermit, ReplicaError> {
        let permission = self.permission()?;
        Ok(FoundingPermit {
            valid: permission.valid(),
            was_valid: permission.is_valid_on(Day::today()),
            advice: self.founding_advice(permission),
        })
    }

    /// The remedy for a log that is empty, and may not found a cluster.
    pub(crate) fn founding_advice(&self, permission: Permission) -> String {
        let expired = match permission {
            Permission::Around(day) => format!(" ({} is not valid today)", day.text()),
            Permission::Never | Permission::Always => String::new(),
        };
        let node = match self.can_lead {
            true => "",
            false => " on a node that can lead",
        };
        format!(
            "If this service has had data, check that its volumes are mounted and that its peer list is complete, or restore a \
             backup. If the service is new, restart with {}{node}{expired}",
            self.permission_line(Day::today())
        )
    }

    pub(crate) fn permission_line(&self, today: Day) -> String {
        self.line(FIELD, &today.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2028-03-01, the day after a leap day.
    const TODAY: Day = Day(21_244);

    #[test]
    fn a_date_is_valid_within_a_day_of_today() {
        for (value, is_valid) in [
            ("2028-02-28", Some(false)),
            ("2028-02-29", Some(true)),
            ("2028-03-01", Some(true)),
            ("2028-03-02", Some(true)),
            ("2028-03-03", Some(false)),
            ("2027-03-01", Some(false)),
            (" \"2028-03-01\"\r", Some(true)),
            ("2028-03-01T00:00:00Z", Some(true)),
            ("2028-03-01t00:00:00.000z", Some(true)),
            ("2028-03-01 00:00:00 +0000 UTC", Some(true)),
            ("2028-02-28T23:59:59-12:00", Some(false)),
            ("always", Some(true)),
            ("'Always'", Some(true)),
            ("", Some(false)),
            ("true", None),
            ("2028-02-30", None),
            ("2028-3-1", None),
            ("01/03/2028", None),
            ("1969-12-31", None),
            ("$(date +%F)", None),
            ("２０２８-03-01", None),
        ] {
            let found = Permission::parse(value).map(|it| it.is_valid_on(TODAY));
            assert_eq!(found, is_valid, "{value:?}");
        }
    }

    #[test]
    fn the_line_to_add_has_the_syntax_of_the_settings() {
        let mut config = ReplicaConfig::named("orders");
        assert_eq!(
            config.permission_line(TODAY),
            "new_cluster = \"2028-03-01\""
        );
        config.prefix = Some("ORDERS".to_owned());
        assert_eq!(
            config.permission_line(TODAY),
            "ORDERS_NEW_CLUSTER=2028-03-01"
        );
        let error = config
            .new_cluster("yes")
            .permission()
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("ORDERS_NEW_CLUSTER: \"yes\""), "{error}");
    }
}
