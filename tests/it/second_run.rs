//! A job that runs again finds its results, as it does locally.
