//! Writes the options of `gpuvine start` into `config.toml`, where the daemon finds them at each
//! boot. The rest of the file stays, with its comments.

use std::path::Path;

use anyhow::{Context as _, Result};
use toml_edit::{DocumentMut, Item, Value};

use crate::config::Options;
use crate::model::time::Duration;
use crate::store::atomic_file;

/// Returns the text from before, if the file has changed.
pub(super) fn keep(
    options: &Options,
    requires_isolation: Option<bool>,
    file: &Path,
) -> Result<Option<String>> {
    let before = match std::fs::read_to_string(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.with_context(|| format!("cannot read {}", file.display()))?,
    };
    let mut document: DocumentMut = before.parse()?;
    let unchanged = document.to_string();
    for (key, value) in values(options) {
        set(&mut document[key], value);
    }
    if let Some(answer) = requires_isolation {
        set(&mut document["require_isolation"], answer.into());
    }
    for (key, value) in &options.labels {
        set(&mut document["labels"][key], value.into());
    }
    let after = document.to_string();
    if after != unchanged {
        atomic_file::replace_edited(file, after.as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok((after != unchanged).then_some(before))
}

/// Keeps the comment behind the old value.
fn set(item: &mut Item, mut value: Value) {
    if let Some(old) = item.as_value() {
        value.decor_mut().clone_from(old.decor());
    }
    *item = value.into();
}

/// The keys of the options that are given, with their values.
fn values(options: &Options) -> impl Iterator<Item = (&'static str, Value)> {
    // Without `..`, so that a new option does not compile before it is here.
    let Options {
        listen,
        peers,
        no_mdns,
        gpus,
        name,
        labels: _,
        priority,
        always_on,
        allow_users,
        task_user,
        keep_for,
        keep_user_bytes,
        keep_free_bytes,
        end_over_share,
        end_idle_after,
        allow_upgrade,
        metrics,
    } = options.clone();
    let list = |items: Vec<String>| (!items.is_empty()).then(|| Value::from_iter(items));
    let time = |time: Duration| humantime::format_duration(time).to_string().into();
    let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX).into();
    let all: [(&str, Option<Value>); 16] = [
        ("name", name.map(Value::from)),
        ("listen", list(listen)),
        ("peers", list(peers)),
        ("mdns", no_mdns.then(|| false.into())),
        ("gpus", gpus.map(Value::from)),
        ("priority", priority.map(|priority| i64::from(priority).into())),
        ("always_on", always_on.map(Value::from)),
        ("allow_users", list(allow_users)),
        ("task_user", task_user.map(Value::from)),
        ("keep_for", keep_for.map(time)),
        ("keep_user_bytes", keep_user_bytes.map(bytes)),
        ("keep_free_bytes", keep_free_bytes.map(bytes)),
        ("end_over_share", end_over_share.then(|| true.into())),
        ("end_idle_after", end_idle_after.map(time)),
        ("allow_upgrade", allow_upgrade.map(Value::from)),
        ("metrics", metrics.map(|metrics| metrics.to_string().into())),
    ];
    all.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Paths};

    #[test]
    fn the_file_means_what_the_options_mean_and_keeps_its_comments() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("config.toml");
        let paths = Paths { dir: root.path().into(), ..Paths::default() };
        std::fs::write(&file, "# ours\nname = 'old' # why\n[labels]\nrow = '1'\n").unwrap();
        let options = Options {
            listen: vec!["/ip4/127.0.0.1/tcp/1".into()],
            peers: vec!["/ip4/127.0.0.1/tcp/2".into()],
            no_mdns: true,
            gpus: Some("none".into()),
            name: Some("a\"b".into()),
            labels: vec![("rack".into(), "b 7".into())],
            priority: Some(-3),
            always_on: Some(false),
            allow_users: vec!["ada".into()],
            task_user: Some("nobody".into()),
            keep_for: Some(Duration::from_hours(50)),
            keep_user_bytes: Some(5),
            keep_free_bytes: Some(6),
            end_over_share: true,
            end_idle_after: Some(Duration::from_secs(90)),
            allow_upgrade: Some(true),
            metrics: "[::1]:9400".parse().ok(),
        };
        let wanted = Config::resolve(paths.clone(), options.clone()).unwrap();
        assert!(
            keep(&options, None, &file).unwrap().is_some()
                && keep(&options, None, &file).unwrap().is_none()
        );
        assert_eq!(Config::resolve(paths, Options::default()).unwrap(), wanted);
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.starts_with("# ours\n") && text.contains(" # why\n"), "{text}");
    }
}
