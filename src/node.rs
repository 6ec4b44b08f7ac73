//! The parts that all kinds of nodes share: their interface, the rules of their sinks, and the stop signal.

pub(crate) mod contract;
pub(crate) mod sink_state;
pub(crate) mod stop_on;
