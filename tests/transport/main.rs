//! Tests of everything that carries messages or stores votes: codec, queues, stores and connections.

use simulator as _;

mod adapter;
mod both;
mod closing;
mod codec;
mod connections;
mod contract;
mod durable;
mod embedding;
mod explanations;
mod floods;
mod memory;
mod mesh;
mod operation;
mod over;
mod overflow;
mod payloads;
mod register_node;
mod router;
mod sink_fn;
mod stop_on;
mod streams;
