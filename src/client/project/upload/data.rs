//! Sends the data of a new job, after its project.

use std::path::Path;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::{End, Receipt, Sent, TRIES, Upload, not_sent, receipt};
use crate::api::{ApiError, Submit, SubmitData, SubmitFiles};
use crate::best_effort;
use crate::client::Error;
use crate::client::project::data::{Data, Source, without_packs};
use crate::client::project::outside;
use crate::client::project::packs::{PackedData, needs_packs};
use crate::client::project::{LeftOut, Role, Scan, only_file, scan_data};
use crate::content::PrivateFolders;
use crate::model::compat::features::Release;
use crate::model::compat::task::TaskOptions;
use crate::model::data::{HUB, name_at, without_keys};
use crate::model::files::{FileHash, Manifest};
use crate::model::outside::OUTSIDE;
use crate::model::task::IMAGE_FOLDER;
use crate::model::text::printable;

/// The manifest of what was sent, and what to tell the user. `None` if there were no files.
type SentFolder = (FileHash, Option<Receipt>);

impl Upload<'_> {
    /// Sends the project of a new job, and what it reads. Returns what was sent of the project.
    /// `listed` is the list of the project, if that is still current.
    pub(in crate::client) async fn send_all(
        self,
        submit: &mut Submit,
        listed: Option<Scan>,
    ) -> Result<Sent, Error> {
        let data = self.start.data();
        let sent = match self.start.project() {
            Some(project) => self.send(project, listed).await?,
            None => Sent { files: self.send_places(submit).await?, ..Sent::default() },
        };
        submit.files.clone_from(&sent.files);
        let path_outside = |data: &Data| {
            Some((data.at.to_str()?.to_owned(), data.outside.as_ref()?.to_str()?.to_owned()))
        };
        let is_file = |data: &&Data| matches!(data.from, Source::File(..));
        let data_paths = data.iter().filter(|it| !is_file(it)).filter_map(path_outside).collect();
        let file_paths = data.iter().filter(is_file).filter_map(path_outside).collect();
        let kept_data = self.kept_data();
        if !kept_data.is_empty()
            && let Some(node) = self.client.older_than(Release::V0_5).await?
        {
            self.progress.news(&format!(
                "on {}, which has an earlier version, what the job writes into its data is discarded",
                printable(&node.name)
            ));
        }
        submit.add_options(&TaskOptions {
            data_paths,
            file_paths,
            kept_data,
            ..Default::default()
        });
        submit.data = Self { may_lend: !submit.detached, ..self }.send_data(data).await?;
        Ok(sent)
    }

    /// The places of the inferred folders. What a job writes there is a result.
    fn kept_data(&self) -> Vec<ByteBuf> {
        let is_inferred_folder = |data: &&Data| {
            data.role == Role::InferredData && matches!(data.from, Source::Folder(_))
        };
        let mut places = Vec::new();
        for data in self.start.data().iter().filter(is_inferred_folder) {
            if let Some((project, path)) = self.start.project().zip(data.outside.as_ref()) {
                // Without the link, the files arrive in the project.
                best_effort::log("link to", path, outside::link(&project.root, path));
            }
            places.push(data.at.as_os_str().as_encoded_bytes().to_vec().into());
        }
        places
    }

    /// Whether all nodes can take this data in packs. Tells the user if not.
    async fn may_pack(&self, named: &str) -> Result<bool, Error> {
        let Some(node) = without_packs(self.client).await? else { return Ok(true) };
        self.progress.message(&format!(
            "{named}: its files are sent one by one, and have a lower limit, because {} has an \
             earlier version; update or expel that node",
            printable(&node)
        ));
        Ok(false)
    }

    /// Sends what the job reads, and tells the user where it finds that.
    async fn send_data(self, data: &[Data]) -> Result<Vec<SubmitData>, Error> {
        let mut submitted: Vec<SubmitData> = Vec::new();
        for one @ Data { named, from, at, role, .. } in data {
            let from = match from {
                Source::Folder(from) => from,
                Source::File(folder, name) => {
                    let (hash, receipt) =
                        self.send_folder(folder, || only_file(folder, name)).await?;
                    receipt.inspect(|receipt| receipt.tell(&format!("{named}: "), &self));
                    submitted.push(one.submitted(hash, false));
                    continue;
                }
                Source::Address(address) => {
                    if !self.quiet {
                        let at = at.join(name_at(address).unwrap_or_default());
                        let at = printable(&at.to_string_lossy());
                        let named = without_keys(named);
                        self.progress.news(&format!("{named} is {at} in the job"));
                    }
                    submitted.push(one.describe(false)?);
                    continue;
                }
            };
            let is_packed = needs_packs(from, *role)? && self.may_pack(named).await?;
            let (hash, receipt) = match is_packed {
                true => self.send_packed(from, *role).await?,
                false => {
                    self.send_folder(from, || self.searching(|| scan_data(from, *role))).await?
                }
            };
            let Some(receipt) = receipt else {
                // All its files may be private.
                if *role != Role::Data {
                    submitted.push(one.submitted(hash, is_packed));
                    continue;
                }
                return Err(Error::usage(format!("--data {named}: there are no files in it")));
            };
            // A repository of Hugging Face can have two places, and the user needs only the first.
            let is_told = submitted.last().is_some_and(|last| last.named == *named);
            if !is_told {
                let at = printable(&at.to_string_lossy());
                let prefix = match named.trim_end_matches('/') == at {
                    true => format!("{at}/: "),
                    false
                        if at == IMAGE_FOLDER || at.starts_with(HUB) || at.starts_with(OUTSIDE) =>
                    {
                        format!("{named}: ")
                    }
                    false => format!("{named} is {at}/ in the job: "),
                };
                receipt.tell(&prefix, &self);
            }
            submitted.push(one.submitted(hash, is_packed));
        }
        Ok(submitted)
    }

    /// Sends the data in a folder as packs.
    async fn send_packed(self, root: &Path, role: Role) -> Result<SentFolder, Error> {
        self.until_sent(async |upload| {
            let folder = root.to_owned();
            let mut data = upload.reading(root, move || PackedData::read(&folder, role)).await?;
            let manifest = std::mem::take(&mut data.manifest);
            let sent = upload
                .send_contents(root, manifest, &PrivateFolders::default(), data.opener())
                .await?;
            Ok(described(sent, &data.left_out, |path| data.files_in(path)))
        })
        .await
    }

    /// The files of a job without a project: only the places for its data. Results need such a
    /// folder, too, to reach the next attempt.
    async fn send_places(self, submit: &Submit) -> Result<Option<SubmitFiles>, Error> {
        let starts_again = submit.retries.is_some() || submit.contact_limit.is_some();
        let carries = self.start.earlier().is_some() && starts_again && submit.array.is_none();
        let places = self.start.places();
        if places.is_empty() && !carries {
            return Ok(None);
        }
        let list = || Scan::default().complete("".as_ref(), &places, None, self.start.additions());
        let (hash, ..) = self.send_folder(Path::new(""), list).await?;
        Ok(Some(SubmitFiles { manifest: hash.to_string(), folder: String::new() }))
    }

    /// Sends all that `scan` finds in a folder, however much it is: the user has named it.
    pub(in crate::client) async fn send_folder(
        self,
        root: &Path,
        scan: impl Fn() -> Result<Scan, Error>,
    ) -> Result<SentFolder, Error> {
        self.until_sent(async |upload| {
            let found = scan()?;
            let left_out = found.left_out.clone();
            Ok(described(upload.send_files(root, found).await?, &left_out, |_| 1))
        })
        .await
    }

    /// Tries again if a file has changed, or the connection was lost.
    async fn until_sent(
        self,
        send: impl AsyncFn(&Self) -> Result<Result<SentFolder, ApiError>, Error>,
    ) -> Result<SentFolder, Error> {
        let upload = Self { max: u64::MAX, ..self };
        let mut why = not_sent("");
        for _ in 0..TRIES {
            match send(&upload).await? {
                Ok(sent) => return Ok(sent),
                Err(error) => why = error,
            }
        }
        Err(why.into())
    }
}

/// How a transfer without a limit has ended. See [`receipt`] for `files_in`.
fn described(
    (hash, manifest, end): (FileHash, Arc<Manifest>, End),
    left_out: &[LeftOut],
    files_in: impl Fn(&[u8]) -> usize,
) -> Result<SentFolder, ApiError> {
    let way = match end {
        End::Done(way) => way,
        End::Again(error) => return Err(error),
        End::TooMuch(_) => return Err(not_sent("they are too large")),
    };
    let receipt = receipt(&manifest, &way, left_out, files_in);
    Ok((hash, receipt.filter(|receipt| manifest.bytes() > 0 || !receipt.keys.is_empty())))
}
