//! Values as people type them, and files as their editors save them.
