//! Tests of everything that carries messages or stores votes: codec, queues, stores and connections.

mod both;
mod codec;
mod connections;
mod durable;
mod mesh;
mod over;
mod payloads;
mod router;
