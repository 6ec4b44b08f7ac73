//! The simulator itself: its faults, replays of a seed, and broken rules that it must find.

mod broken;
mod by_hand;
mod layer;
mod replay;
