//! A term has at most one leader: who gets a vote, which votes count, and how terms grow.

mod counting;
mod end_of_terms;
mod granting;
mod once;
mod pre_vote;
mod terms;
mod without_stores;
