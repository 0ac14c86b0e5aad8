//! Sends the program that installs the packages of a job, for nodes that lack it.

use data_encoding::BASE64;

use crate::api::Submit;
use crate::cli::run::project::only_file;
use crate::cli::run::upload::Upload;
use crate::runtime::{find_installer, is_for_this_machine};

impl Upload<'_> {
    /// Sends this machine's uv, if it has one, for nodes that have none. Returns its manifest.
    pub(in crate::cli::run) async fn send_installer(self, submit: &Submit) -> Option<String> {
        let list = BASE64.decode(submit.packages.as_ref()?.as_bytes()).ok()?;
        if [&b".yml"[..], b".yaml", b"pixi.toml", b"pixi.lock"].iter().any(|it| list.ends_with(it))
        {
            return None;
        }
        let variable = |name: &str| {
            let value = std::env::var_os(name)?.into_encoded_bytes();
            Some((name.as_bytes().to_vec().into(), value.into()))
        };
        let variables: Vec<_> = ["PATH", "HOME"].into_iter().filter_map(variable).collect();
        // It may be a link into the folder of another installer.
        let found = find_installer(&variables, None)?.canonicalize().ok()?;
        let folder = found.parent().filter(|_| is_for_this_machine(&found))?;
        let sent = Self { quiet: true, ..self }.send_folder(folder, || only_file(folder, "uv"));
        Some(sent.await.ok()?.0.to_string())
    }
}
