//! What this node tells others about its processor and its source of torch.

use crate::config::Config;
use crate::model::platform::{Architecture, Platform};
use crate::model::temporary::Stay;
use crate::model::torch::may_choose_torch;
use crate::runtime::os::architecture;

/// The settings of uv for all users of a machine.
const UV_SETTINGS: &str = "/etc/uv/uv.toml";

/// GPUs that are sold only in one package with an Arm processor.
const WITH_ARM: [&str; 4] = ["GB10", "GB200", "GB300", "GH200"];

pub(super) fn of_this_node(config: &Config, stay: Option<Stay>) -> Platform {
    let simulated = config.gpus.strip_prefix("sim:").unwrap_or_default().to_uppercase();
    let simulates_arm = WITH_ARM.iter().any(|model| simulated.contains(model));
    Platform {
        architecture: if simulates_arm { Architecture::Aarch64 } else { architecture() },
        chooses_torch: chooses_torch(config),
        stay,
        ..Platform::default()
    }
}

/// Whether the operator may have given tasks another source of torch than PyPI.
fn chooses_torch(config: &Config) -> bool {
    let settings = std::fs::read_to_string(UV_SETTINGS).unwrap_or_default();
    may_choose_torch("index", &settings)
        || config.task_env.iter().any(|(name, value)| may_choose_torch(name, value))
}
