//! Finds out whether this machine stays on, if its operator has not said so.

use std::fs;
use std::path::Path;

use crate::config::BACKGROUND;

/// The unit that shows the graphical login, if one is enabled.
const DISPLAY_MANAGER: &str = "/etc/systemd/system/display-manager.service";

/// Where Linux lists batteries.
const POWER_SUPPLIES: &str = "/sys/class/power_supply";

/// Whether this machine stays on. `None` if that depends on whether it has GPUs.
pub(super) fn guess() -> Option<bool> {
    // systemd sets it for the unit that `gpuvine service` writes, but not for terminals.
    let is_service = ["NOTIFY_SOCKET", BACKGROUND].iter().any(|it| std::env::var_os(it).is_some());
    // Most Macs are laptops, and they list their batteries elsewhere.
    match cfg!(target_os = "macos") || has_battery(Path::new(POWER_SUPPLIES)) {
        true => Some(false),
        false => (is_service && !is_personal()).then_some(true),
    }
}

/// Whether a battery powers the machine. Those of mice and keyboards have the scope `Device`, and
/// an uninterruptible power supply has a type of its own.
fn has_battery(supplies: &Path) -> bool {
    fs::read_dir(supplies).into_iter().flatten().flatten().any(|supply| {
        let read = |name| fs::read_to_string(supply.path().join(name)).unwrap_or_default();
        read("type").trim() == "Battery" && read("scope").trim() != "Device"
    })
}

/// Whether this is somebody's desktop: its daemon is a user's own, or it has a graphical login.
pub(super) fn is_personal() -> bool {
    !rustix::process::geteuid().is_root() || Path::new(DISPLAY_MANAGER).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_battery_of_the_machine_counts() {
        let root = tempfile::tempdir().unwrap();
        let add = |name: &str, kind: &str, scope: Option<&str>| {
            let supply = root.path().join(name);
            fs::create_dir(&supply).unwrap();
            fs::write(supply.join("type"), format!("{kind}\n")).unwrap();
            scope.inspect(|scope| fs::write(supply.join("scope"), format!("{scope}\n")).unwrap());
            has_battery(root.path())
        };
        assert!(!add("AC", "Mains", None) && !add("ups", "UPS", None));
        assert!(!add("hidpp_battery_0", "Battery", Some("Device")));
        assert!(add("BAT0", "Battery", None));
        assert!(!has_battery(&root.path().join("missing")));
    }
}
