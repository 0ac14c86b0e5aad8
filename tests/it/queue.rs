//! Which job gets which GPU, and when.

mod competition;
mod conditions;
mod gpus;
mod measured_shares;
mod order;
mod shares;
mod user_limits;
mod waiting;
