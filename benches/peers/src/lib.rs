//! streamraft and its peers on the same work. `benches/peers/run` prints the figures, and `benches/peers/counts` checks
//! them against limits.

pub mod callgrind;
pub mod election;
pub mod items;
pub mod log;
pub mod streams;

#[cfg(feature = "peers")]
pub mod codec;
#[cfg(feature = "peers")]
pub mod groups;
#[cfg(feature = "peers")]
pub mod leadership;
#[cfg(feature = "peers")]
pub mod live;
#[cfg(feature = "peers")]
pub mod report;
#[cfg(feature = "peers")]
pub mod tokioraft;
