//! Asks before a machine that cannot isolate jobs runs those of other users under a person's
//! account.

use std::path::Path;

use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::client::progress::Progress as _;
use crate::config::Config;
use crate::config::privacy::is_private;
use crate::doctor::can_isolate;
use crate::doctor::privacy::NOT_ISOLATED;

/// One of these exists if the machine has the driver of a GPU.
const DRIVERS: [&str; 3] = ["/proc/driver/nvidia", "/dev/dxg", "/dev/nvmap"];

/// The user's choice for the setting `require_isolation`, if there was a reason to ask.
pub(super) async fn ask(
    config: &Config,
    is_member: bool,
    printer: &Printer,
) -> Result<Option<bool>, Failure> {
    let has_decided = config.allow_users.is_some() || config.extra()?.require_isolation.is_some();
    if has_decided
        || !printer.can_ask()
        || !may_run_others(config, is_member)
        || can_isolate().await
    {
        return Ok(None);
    }

    printer.message(&format!("{NOT_ISOLATED}; `gpuvine doctor` shows how to enable isolation"));
    Ok(Some(!printer.confirm("run the jobs of other users anyway?")?))
}

/// The question comes before the daemon has looked for GPUs, because jobs may start at once.
fn may_run_others(config: &Config, is_member: bool) -> bool {
    let may_have_gpus = match config.gpus.as_str() {
        "none" => false,
        "auto" => {
            config.nvml_library.is_some() || DRIVERS.iter().any(|path| Path::new(path).exists())
        }
        _ => true,
    };
    let is_upgraded = is_member && !is_private(&config.paths.dir);
    !rustix::process::geteuid().is_root() && (may_have_gpus || is_upgraded && config.tasks_max > 0)
}
