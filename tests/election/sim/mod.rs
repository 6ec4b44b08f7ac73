//! The simulator: random runs, replays of a seed, broken rules that it must find, and clusters driven step by step.

mod anywhere;
mod broken;
mod by_hand;
mod groups;
mod layer;
mod pace;
mod random;
mod repeated;
mod replay;
mod slow_disks;
mod witness;
