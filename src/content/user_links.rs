//! Which links of a user may be followed out of a project or a data set. Somebody else may have
//! made that folder, and its links must not lead to the user's keys.

use std::path::Path;

/// Folders with keys and settings.
const PRIVATE: [&str; 4] = [".aws", ".config", ".gnupg", ".ssh"];
const SYSTEM: [&str; 3] = ["/etc", "/proc", "/sys"];

/// Whether a link in this folder may be followed to this target. Neither path may contain a link.
pub(crate) fn may_follow(folder: &Path, target: &Path) -> bool {
    let is_private = target.iter().any(|name| PRIVATE.iter().any(|it| name == *it))
        || SYSTEM.iter().any(|system| target.starts_with(system))
        || PRIVATE.iter().any(|name| target.join(name).exists());
    !is_private && !folder.starts_with(target)
}
