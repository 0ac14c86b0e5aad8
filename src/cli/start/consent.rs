//! Asks before a machine that cannot isolate jobs runs those of other users under a person's
//! account.

use std::path::Path;

use super::{Args, Ticket};
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::client::progress::{Progress as _, Question};
use crate::config::Config;
use crate::config::privacy::is_private;
use crate::doctor::can_isolate;
use crate::doctor::privacy::NOT_ISOLATED;

/// One of these exists if the machine has the driver of a GPU.
const DRIVERS: [&str; 3] = ["/proc/driver/nvidia", "/dev/dxg", "/dev/nvmap"];

/// How a machine becomes a member.
#[derive(Clone, Copy)]
pub(super) enum Joining {
    Done,
    WithUser,
    /// The machine admits the accounts with its account's name on all machines.
    WithoutUser,
}

impl Joining {
    pub(super) fn new(is_member: bool, args: &Args, ticket: Option<&Ticket>) -> Self {
        let ticket_has_user = ticket.is_some_and(|ticket| ticket.token.names_user(ticket.mesh));
        if is_member || ticket.is_none() && !args.new {
            Self::Done
        } else if ticket_has_user || args.user.is_some() {
            Self::WithUser
        } else {
            Self::WithoutUser
        }
    }
}

/// The user's choice for the setting `require_isolation`, if there was a reason to ask.
pub(super) async fn ask(
    config: &Config,
    joining: Joining,
    printer: &Printer,
) -> Result<Option<bool>, Failure> {
    let has_decided = config.allow_users.is_some() || config.extra()?.require_isolation.is_some();
    if has_decided || !printer.can_ask() || !may_run_others(config, joining) || can_isolate().await
    {
        return Ok(None);
    }

    printer.message(&format!("{NOT_ISOLATED}; `gpuvine doctor` shows how to enable isolation"));
    let question = "let the jobs of other users run here, with access to all your files?";
    Ok(printer.ask(&Question::caution(question)).map(|agrees| !agrees))
}

/// The question comes before the daemon has looked for GPUs, because jobs may start at once.
fn may_run_others(config: &Config, joining: Joining) -> bool {
    let may_have_gpus = match config.gpus.as_str() {
        "none" => false,
        "auto" => {
            config.nvml_library.is_some() || DRIVERS.iter().any(|path| Path::new(path).exists())
        }
        _ => true,
    };
    let admits_others = match joining {
        Joining::Done => !is_private(&config.paths.dir),
        Joining::WithUser => false,
        Joining::WithoutUser => true,
    };
    !rustix::process::geteuid().is_root()
        && (may_have_gpus || admits_others && config.tasks_max > 0)
}
