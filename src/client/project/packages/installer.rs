//! Sends the program that installs the packages of a job, for nodes that lack it.

use std::ffi::OsString;

use data_encoding::BASE64;

use crate::api::Submit;
use crate::client::project::only_file;
use crate::client::project::upload::Upload;
use crate::runtime::{find_installer, is_for_this_machine};

impl Upload<'_> {
    /// Sends this machine's installer, if the job needs one. Returns its manifest.
    pub(in crate::client) async fn send_installer(self, submit: &Submit) -> Option<String> {
        let list = submit.packages.as_ref().and_then(|list| BASE64.decode(list.as_bytes()).ok());
        let names_uv = |word: &OsString| {
            word.to_string_lossy().split(|c: char| !c.is_alphanumeric()).any(|word| word == "uv")
        };
        if list.is_none() && !self.command.iter().any(names_uv) {
            return None;
        }
        let variable = |name: &str| {
            let value = std::env::var_os(name)?.into_encoded_bytes();
            Some((name.as_bytes().to_vec().into(), value.into()))
        };
        let variables: Vec<_> = ["PATH", "HOME"].into_iter().filter_map(variable).collect();
        // It may be a link into the folder of another installer.
        let found =
            find_installer(list.as_deref(), &variables, None, |_| true)?.canonicalize().ok()?;
        let name = found.file_name()?.to_str()?;
        let folder = found.parent().filter(|_| is_for_this_machine(&found))?;
        let sent = Self { quiet: true, ..self }.send_folder(folder, || only_file(folder, name));
        Some(sent.await.ok()?.0.to_string())
    }
}
