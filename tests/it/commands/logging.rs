//! `GPUVINE_LOG` in commands other than the daemon.

use crate::files::project;
use crate::support::{call, code, mesh, text};

#[deadline::test]
async fn the_log_of_a_command_says_what_became_of_each_file_and_has_no_secret() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let files =
        [(".gitignore", "ignored"), ("ignored", "1"), ("train.sh", "echo >model; echo ran")];
    let folder = project(&mesh, "project", &files);

    let line = ["run", "-G0", "--out=model", "-eTOKEN=dummy-secret", "sh", "train.sh"];
    let mut run = mesh.nodes[0].gpuvine(&line);
    run.current_dir(&folder).env("GPUVINE_LOG", "gpuvine=trace");
    // The history cannot be saved below a file.
    run.env("XDG_STATE_HOME", folder.join("train.sh"));
    let output = call(&mut run, b"").await.unwrap();

    let log = text(&output.stderr);
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "ran\n"), "{log}");
    for entry in [
        "sending: the content is new path=train.sh",
        r#"left out of the upload path="ignored" reason=".gitignore""#,
        r#"no local edit was in its place path="model""#,
        "ignored: cannot save the submission in",
    ] {
        assert!(log.contains(entry), "no `{entry}` in: {log}");
    }
    assert!(!log.contains("dummy-secret"), "{log}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_wrong_filter_is_named_and_stops_no_command() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let mut nodes = mesh.nodes[0].gpuvine(&["nodes", "--json"]);
    let output = call(nodes.env("GPUVINE_LOG", "gpuvine=loud"), b"").await.unwrap();
    assert_eq!(code(&output), 0);
    assert_eq!(
        text(&output.stderr),
        "gpuvine: ignored GPUVINE_LOG=gpuvine=loud: not a log filter; example: GPUVINE_LOG=gpuvine=debug\n"
    );
    mesh.stop().await.unwrap();
}
