//! `scontrol update` and `scontrol requeue`

use super::jobs::{self, Id};
use super::verbatim;
use crate::api::client::{Client, ClientError};
use crate::api::{Code, JobView};
use crate::cli::exit::{Exit, Failure};
use crate::client::slurm::{nice, priority, time_limit};
use crate::model::change::JobChange;

/// The job that an id names, or its array.
pub(super) async fn find(id: &Id, client: &Client) -> Result<JobView, Failure> {
    let unknown = || verbatim(format!("Invalid job id specified for job {}", id.number));
    jobs::find(client, std::slice::from_ref(id), None).await?.pop().ok_or_else(unknown)
}

/// `words` are such as `JobId=7 TimeLimit=30`, or `job 7 TimeLimit=30`.
pub(super) async fn update(words: &[String], client: &Client) -> Result<Exit, Failure> {
    let (mut ids, mut settings, mut words) = (Vec::new(), Vec::new(), words.iter());
    while let Some(word) = words.next() {
        let (key, value) =
            word.split_once('=').unwrap_or_else(|| (word, words.next().map_or("", |it| it)));
        match key.to_lowercase().as_str() {
            "job" | "jobid" => ids = Id::parse_all(&[value.to_owned()])?,
            _ => settings.push((key, value)),
        }
    }
    if ids.is_empty() || ids.iter().any(|id| id.indexes.is_some()) {
        let told = Failure::usage("gpuvine updates only whole jobs and arrays");
        return Err(told.hint("example: scontrol update JobId=1234567890 TimeLimit=2:00:00"));
    }
    for id in ids {
        let job = find(&id, client).await?;
        let mut change = JobChange::default();
        for (key, value) in &settings {
            set(&mut change, key, value, &job)
                .map_err(|why| Failure::usage(format!("{key}={value}: {why}")))?;
        }
        client
            .at_home(&job.id, async |home: &Client, job: &str| home.update(job, &change).await)
            .await?;
    }
    Ok(Exit::Done)
}

fn set(change: &mut JobChange, key: &str, value: &str, job: &JobView) -> Result<(), String> {
    let number = || value.parse::<i64>().map_err(|_| "it is not a number".to_owned());
    // `TimeLimit+=30` and `TimeLimit=+30` are the same.
    let name = key.trim_end_matches(['+', '-']);
    match name.to_lowercase().as_str() {
        "arraytaskthrottle" => change.at_once = Some(number()?.try_into().unwrap_or(u32::MAX)),
        "jobname" | "name" => change.name = Some(value.into()),
        "nice" => {
            change.nice = Some(nice(value)?);
            change.priority = change.nice.map(|nice| priority(-i64::from(nice)));
        }
        "priority" if number()? == 0 => return Err("to hold a job, use `scontrol hold`".into()),
        "priority" => change.priority = Some(priority(number()?)),
        "time" | "timelimit" => {
            let signed = format!("{}{value}", &key[name.len()..]);
            let secs = |text: &str| time_limit(text).map(|secs| secs.next_multiple_of(60));
            let before = || job.details.time_limit_secs.ok_or("the job has no time limit");
            change.time_limit_secs = Some(match signed.split_at_checked(1) {
                Some(("+", more)) => before()?.saturating_add(secs(more)?),
                Some(("-", less)) if signed != "-1" => {
                    before()?.saturating_sub(secs(less)?).max(60)
                }
                _ => secs(&signed)?,
            });
        }
        _ => {
            return Err(
                "gpuvine changes TimeLimit, Priority, Nice, JobName and ArrayTaskThrottle".into()
            );
        }
    }
    Ok(())
}

pub(super) async fn requeue(ids: &[String], client: &Client) -> Result<Exit, Failure> {
    let ids = Id::parse_all(ids)?;
    if ids.is_empty() || ids.iter().any(|id| id.step.is_some()) {
        let told = Failure::usage("name the jobs to requeue, without a step");
        return Err(told.hint("example: scontrol requeue 1234567890"));
    }
    for id in ids {
        let job = find(&id, client).await?;
        // The last element of an array has the id of that array, and means itself.
        let own = std::env::var("GPUVINE_JOB_ID").ok().filter(|own| own.starts_with(&job.id));
        let named = match &id.indexes {
            Some(indexes) => indexes.iter().map(|index| format!("{}.{index}", job.id)).collect(),
            None => vec![own.unwrap_or(job.id)],
        };
        for named in named {
            match client
                .at_home(&named, async |home: &Client, job: &str| home.requeue(job).await)
                .await
            {
                Err(ClientError::Api(error))
                    if error.is(Code::NoRequeue) && job.details.forbids_requeue =>
                {
                    let number = id.number;
                    return Err(verbatim(format!(
                        "Requested operation is presently disabled for job {number}"
                    )));
                }
                done => drop(done?),
            }
        }
    }
    Ok(Exit::Done)
}
