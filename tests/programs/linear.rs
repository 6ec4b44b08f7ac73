//! Clients of real processes get linearizable answers. The checker is the one that `tests/log/linear` uses for its simulations.

#[path = "../log/linear/book.rs"]
#[expect(dead_code, reason = "`tests/log` uses the rest")]
mod book;
#[path = "../log/linear/history.rs"]
mod history;
#[path = "../services/replicated/order.rs"]
mod order;
mod processes;

use support::seeds::number;

use crate::ms;
