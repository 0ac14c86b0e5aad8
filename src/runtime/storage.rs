//! What tasks keep on a node's disk: their folders, output, copies, data and caches.

pub(super) mod archive;
pub(crate) mod beside_project;
pub(super) mod blank_folder;
pub(super) mod caches;
pub(super) mod change_records;
pub(super) mod changes;
pub(super) mod commits;
pub(super) mod copies;
pub(super) mod data;
pub(super) mod deletions;
pub(super) mod growth;
pub(super) mod keeping;
pub(super) mod needs;
pub(super) mod output;
pub(super) mod overwrites;
pub(super) mod removal;
pub(super) mod shared_data;
pub(super) mod shared_paths;
pub(super) mod spare_copies;
pub(super) mod task_files;
pub(super) mod task_folders;
pub(super) mod task_outputs;
pub(super) mod task_state;
pub(super) mod unsaved;
pub(super) mod work_folder;
pub(super) mod written;
