//! Forwards a node straight into a socket, which cannot send the node's states.

use futures::prelude::*;
use streamraft::{Config, TinyRaft, codec::MessageCodec};
use tokio_util::codec::Framed;

fn main() {
    let node = TinyRaft::new(Config::new("a", ["a", "b"]).unwrap()).unwrap();
    let (socket, _peer) = tokio::io::duplex(64);
    let socket = Framed::new(socket, MessageCodec::new());
    let _sending = node.map(Ok).forward(socket);
}
