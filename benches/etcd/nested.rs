//! A state of another shape for `typed_node`: nested ordered maps of lists of numbers and enums, with hardly any strings.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Map, User, record};

/// The series of each user, by group and id. One series takes about as many bytes as a [`User`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Nested(BTreeMap<u64, BTreeMap<u64, Series>>);

#[derive(Clone, Serialize, Deserialize)]
struct Series {
    samples: Vec<f64>,
    counts: Vec<u64>,
    events: Vec<Event>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Event {
    Opened,
    Raised(u64),
    Moved(i32, i32),
    Closed { at: u64, code: u8 },
}

const GROUP: u64 = 256;

impl Map for Nested {
    const IS_CHEAP_TO_COPY: bool = false;

    fn put(&mut self, _: String, user: User) {
        let (id, logins) = (user.id, user.logins);
        let event = |step: u64| match (id + step) % 4 {
            0 => Event::Opened,
            1 => Event::Raised(id * logins),
            2 => Event::Moved(logins as i32, -(step as i32)),
            _ => Event::Closed {
                at: user.created_at + step,
                code: id as u8,
            },
        };
        let series = Series {
            samples: (1..=8)
                .map(|step| (id + logins) as f64 / f64::from(step))
                .collect(),
            counts: (0..20).map(|step| logins + step * (id % 97)).collect(),
            events: (0..5).map(event).collect(),
        };
        self.0.entry(id / GROUP).or_default().insert(id, series);
    }

    fn find(&self, key: &str) -> Option<Cow<'_, User>> {
        let id: u64 = key.strip_prefix("bench-")?.parse().ok()?;
        let logins = *self.0.get(&(id / GROUP))?.get(&id)?.counts.first()?;
        Some(Cow::Owned(record(id, logins).ok()?.1))
    }
}
