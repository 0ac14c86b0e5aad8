//! Chooses whether a job runs in its submitter's directory, or with a copy of it.

use std::path::Path;

use super::Context;
use crate::api::Code;
use crate::cli::exit::Failure;
use crate::client::in_place;
use crate::client::job::Job;
use crate::client::slurm::job::{folder, rejection_hint};
use crate::client::sources::Script;

/// Set to `0`, jobs get a copy of the project also if a node sees its directory. Set to `1`, they
/// wait for such a node.
pub(super) const IN_PLACE: &str = "GPUVINE_IN_PLACE";

/// Programs that exchange files with their running jobs, and the words by which their scripts are
/// known. All hide the warnings of `sbatch`, so only a refusal reaches their users.
const LAUNCHERS: [(&str, &[&str]); 4] = [
    ("Parsl", &["process_worker_pool", "--cert_dir /"]),
    ("PSI/J", &["PSIJ_NODEFILE"]),
    ("Snakemake", &["slurm-jobstep", "input-output"]),
    ("submitit", &["submitit.core._submit"]),
];

/// Variables of an active environment, which a job with a copy would lack.
const ENVIRONMENTS: [&str; 3] = ["CONDA_PREFIX", "LOADEDMODULES", "VIRTUAL_ENV"];

/// Lets a job run in its directory if that suits it. Otherwise returns why it does not.
/// `is_movable` says whether a copy would bring its results back.
pub(super) async fn choose(
    job: &mut Job,
    exports_all: bool,
    script: Option<&Script>,
    is_movable: bool,
    Context { client, printer, .. }: &Context,
) -> Result<Option<String>, Failure> {
    let wish = std::env::var(IN_PLACE).unwrap_or_default();
    if wish == "0" {
        return Ok(Some(format!("{IN_PLACE} is 0")));
    }
    let folder = folder(&job.options)?;
    let shown = folder.display();
    let nodes = in_place::find(job, &folder, client).await?;
    let needed = job.options.nodes.unwrap_or(1) as usize;
    if nodes.fitting < needed {
        let told = "Batch job submission failed: Requested node configuration is not available";
        return Err(Code::Rejected.error(told).hint(rejection_hint(&job.options)).into());
    }
    if nodes.seeing.len() < needed {
        let why = format!("no node sees {shown} as you");
        let Some(launcher) = script.and_then(launcher) else { return Ok(Some(why)) };
        let told = format!("{launcher} needs a directory that is shared with its jobs, but {why}");
        let plugin = if launcher == "submitit" { r#", or use cluster="gpuvine""# } else { "" };
        return Err(Failure::usage(format!("{told}: start it on a server{plugin}")));
    }
    let mut confined = job.clone();
    confined.setup.is_in_place = true;
    in_place::confine(&mut confined.options, &folder, &nodes.seeing, exports_all);
    if nodes.seeing.len() < nodes.fitting && wish != "1" && !client.is_of_task() {
        let starts = async |job: &Job| {
            let explained = client.explain(&in_place::outline(job, &folder)?).await?;
            Ok::<_, Failure>(explained.nodes.iter().any(|node| node.chosen))
        };
        let is_delayed =
            matches!(starts(&confined).await, Ok(false)) && matches!(starts(job).await, Ok(true));
        let is_only_here = nodes.seeing == [client.status().await?.node];
        if is_only_here && is_movable && script.is_some_and(|script| !needs_site(script, &folder)) {
            for earlier in &job.options.after {
                // Its results may still be on their way to this directory when it has ended.
                if client.find(&earlier.job).await.is_ok_and(|(_, job)| !job.details.in_place) {
                    return Ok(Some(format!("job {} does not run in {shown}", earlier.job)));
                }
            }
            if is_delayed && job.options.after.is_empty() {
                let wait = format!("{IN_PLACE}=1 waits for it");
                return Ok(Some(format!(
                    "only this machine sees {shown}, and it is busy ({wait})"
                )));
            }
        }
        if is_only_here || is_delayed {
            let who = if is_only_here { "this machine sees" } else { "busy nodes see" };
            let does = if is_delayed { "waits beside a free node" } else { "uses no other node" };
            printer.message(&format!(
                "only {who} {shown} as you, so the job {does}; {IN_PLACE}=0 sends a copy to any node"
            ));
        }
    }
    *job = confined;
    Ok(None)
}

fn launcher(script: &Script) -> Option<&'static str> {
    let text = script.text();
    let found = LAUNCHERS.iter().find(|(_, words)| words.iter().all(|word| text.contains(word)));
    found.map(|(name, _)| *name)
}

/// Whether there is a sign that a script would fail with a copy of its directory.
fn needs_site(script: &Script, folder: &Path) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    ENVIRONMENTS.iter().any(is_set)
        || launcher(script).is_some()
        || script.text().contains("sbatch ")
        || !script.uses_of_site(folder).is_empty()
}
