//! Machines behind routers.
