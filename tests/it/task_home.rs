//! The home, the temporary folders and the project path of a task.
