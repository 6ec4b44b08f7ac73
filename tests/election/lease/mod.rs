//! Two leases never overlap, and no term has two of them.

mod check_quorum;
mod extension;
mod hung_leader;
mod long_lease;
mod overlap;
mod pace;
mod renewal;
mod withholding;
