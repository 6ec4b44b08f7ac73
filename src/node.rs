//! The parts that all kinds of nodes share: their interface, the phases of their streams, the rules of their sinks, their fitness, and the stop signal.

pub(crate) mod contract;
pub(crate) mod fitness;
pub(crate) mod phase;
pub(crate) mod sink_state;
pub(crate) mod stop_on;
