//! `sacctmgr` and `sshare`, as in a Slurm that has no accounts and accepts any.
//!
//! They must not list the accounts of earlier jobs: Snakemake would then refuse every other one.

use std::ffi::OsString;

use super::table::Table;
use super::{Options, print, split_list};
use crate::cli::exit::{Exit, Failure};
use crate::client::slurm::job::CLUSTER;

pub(super) const SACCTMGR: &str =
    "associations:s immediate:i noheader:n parsable:p parsable2:P quiet:Q readonly:r";
pub(super) const SSHARE: &str =
    "accounts:A= all:a clusters:M= format:o= noheader:n parsable:p parsable2:P Users:U users:u=";

/// What `sacctmgr` lists, with the columns that it has by default.
const ENTITIES: [(&str, &str); 5] = [
    ("accounts", "Account,Descr,Org"),
    ("associations", "Cluster,Account,User,Partition,QOS"),
    ("clusters", "Cluster,QOS"),
    ("qos", "Name,Priority,MaxWall"),
    ("users", "User,DefaultAccount,AdminLevel"),
];

const SHARES: &str =
    "Account%-20,User,RawShares,NormShares%11,RawUsage%11,EffectvUsage%13,FairShare";

const FIELDS: &str = "Account AdminLevel Cluster DefaultAccount DefaultQOS Descr EffectvUsage \
    FairShare GrpJobs GrpTRES MaxJobs MaxJobsPU MaxSubmitJobs MaxSubmitPU MaxTRES MaxTRESPU \
    MaxWall Name NormShares Org Partition Priority QOS RawShares RawUsage Share User";

pub(super) fn sacctmgr(words: &[OsString]) -> Result<Exit, Failure> {
    let (options, words) = Options::parse(SACCTMGR, words)?;
    let is = |position: usize, name: &str| {
        words.get(position).is_some_and(|word| name.starts_with(&word.to_lowercase()))
    };
    let found = ENTITIES.into_iter().find(|(name, _)| is(1, name));
    let Some((entity, usual)) = found.filter(|_| is(0, "show") || is(0, "list")) else {
        let told = Failure::usage(format!("gpuvine has no `sacctmgr {}`", words.join(" ")));
        let names = ENTITIES.map(|(name, _)| name).join(", ");
        return Err(told.hint(format!("it can show {names}; `gpuvine limits` sets limits")));
    };
    let mut settings = words.iter().filter_map(|word| word.split_once('='));
    let format = settings.rfind(|(name, _)| name.eq_ignore_ascii_case("format"));
    let has_row = ["clusters", "qos"].contains(&entity);
    print_table(format.map_or(usual, |(_, names)| names), &options, has_row)
}

pub(super) fn sshare(words: &[OsString]) -> Result<Exit, Failure> {
    let (options, _) = Options::parse(SSHARE, words)?;
    print_table(options.get("format").as_deref().unwrap_or(SHARES), &options, false)
}

/// The only possible row is that of the mesh, which is one cluster with one QOS.
fn print_table(format: &str, options: &Options, has_row: bool) -> Result<Exit, Failure> {
    let fields: Vec<_> = FIELDS.split_whitespace().map(|name| (name, 10)).collect();
    let table = Table::new(&fields, &split_list(format), options)?;
    let mut lines = if options.has("noheader") { Vec::new() } else { table.header() };
    let value = |name: &str| match name {
        "cluster" => CLUSTER.into(),
        "name" | "qos" => "normal".into(),
        "priority" => "0".into(),
        _ => String::new(),
    };
    lines.extend(has_row.then(|| table.line(value)));
    print(&lines)
}
