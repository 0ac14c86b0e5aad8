//! What keeps users, tasks and nodes apart.

pub(crate) mod admin;
pub(crate) mod between_users;
mod confinement;
pub(crate) mod isolation;
mod privacy;
mod rights;
