//! States and ids of many types. Each type compiles a node or a snapshot again, so these tests belong to the second level.

#[expect(dead_code, reason = "`tests/log` uses the rest")]
#[path = "../log/node/group.rs"]
mod group;
mod ids;
mod state;
#[expect(dead_code, reason = "`tests/log` uses the rest")]
#[path = "../log/node/troubled.rs"]
mod troubled;
#[path = "../../src/encoding/test_values/mod.rs"]
mod values;

use std::time::Duration;

use simulator as _;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
