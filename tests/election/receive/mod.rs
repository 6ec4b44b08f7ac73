//! Stale, repeated, malformed and foreign messages change nothing.

mod bad_input;
mod bytes;
mod ignored;
mod repeated;
mod returning;
