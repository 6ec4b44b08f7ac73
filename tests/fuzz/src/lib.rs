//! The checks of `tests/log/properties`, for the fuzz targets.

#[path = "../../log/properties/mod.rs"]
mod properties;

/// The codecs, with any bytes from a peer.
pub fn codec(data: &[u8]) {
    properties::codec::check(data);
}

/// One election, with any inputs in any order.
pub fn election(data: &[u8]) {
    properties::election::check(data);
}

/// The vote file, with any content.
pub fn store(data: &[u8]) {
    properties::store::check(data);
}

/// Two nodes with a log, with any inputs in any order, even from peers that lie.
pub fn log(data: &[u8]) {
    properties::log::check(data);
}

/// Messages about the log and records of entries, with any bytes.
pub fn log_wire(data: &[u8]) {
    properties::log::wire::check(data);
}

/// The requests and responses of clients and operators, with any bytes.
pub fn client(data: &[u8]) {
    properties::client::check(data);
}
