//! A command that a message suggests stays the intended words in a real shell.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::results::{gpuvine, project};
use crate::support::{call, mesh, text};

/// Names that a shell would split, expand or run.
pub(crate) const ODD_NAMES: [&str; 2] = [r#"a b'c"d;echo e$(echo f)\"#, "g\th';echo i\u{1b}7"];

/// The words that bash reads in a message, from the last `start` to `end`.
pub(crate) fn pasted(message: &str, start: &str, end: &str) -> Vec<String> {
    let at = message.rfind(start).unwrap_or_else(|| panic!("no `{start}` in: {message}"));
    let command = message[at..].split(end).next().unwrap();
    let script = format!(r"printf '%s\0' {command}");
    let output = Command::new("bash").args(["-c", &script]).output().unwrap();
    text(&output.stdout).split_terminator('\0').map(str::to_owned).collect()
}

#[deadline::test]
async fn a_hint_repeats_what_the_user_has_typed() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = project(&mesh, &[]);
    for name in ODD_NAMES {
        let file = format!("{name}/file");
        fs::create_dir(root.join(name)).unwrap();
        fs::write(root.join(&file), "").unwrap();
        fs::set_permissions(root.join(&file), Permissions::from_mode(0o644)).unwrap();

        let cases: [(&[&str], &[&str], &str); 5] = [
            (
                &["run", "--data", &format!("/{name}"), "true"],
                &["--data", &format!("node:/{name}")],
                "\n",
            ),
            (&["run", "-e", name, "true"], &["-e", &format!("{name}=...")], "\n"),
            (&["run", "--explain", "-G0", "printenv", name], &["printenv", name], "\n"),
            (&["shell", "-G0", name], &["gpuvine", "shell", name], "\n"),
            (&["up", "--join", &format!("@{file}")], &["chmod", "600", &file], "`"),
        ];
        for (line, expected, end) in cases {
            let message = text(&gpuvine(&mesh.nodes[0], &root, line).await.stderr);
            assert_eq!(pasted(&message, expected[0], end), expected, "{message}");
        }
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_project_cannot_put_a_command_into_a_hint() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let image = "lab.invalid/a;id$(id)";
    let logins = r#"{"credsStore": "lab"}"#;
    let root =
        project(&mesh, &[("gpuvine.toml", &format!("image = '{image}'")), ("logins", logins)]);

    // As in Docker, the default helper needs no entry for the registry.
    let helper = root.join("docker-credential-lab");
    fs::write(&helper, "#!/bin/sh\necho '{\"Username\": \"a\", \"Secret\": \"b\"}'").unwrap();
    fs::set_permissions(&helper, Permissions::from_mode(0o755)).unwrap();

    let mut explain = mesh.nodes[0].gpuvine(&["run", "--explain", "-G0", "true"]);
    explain.current_dir(&root).env("PATH", &root).env("REGISTRY_AUTH_FILE", root.join("logins"));
    let message = text(&call(&mut explain, b"").await.unwrap().stderr);
    assert_eq!(pasted(&message, "add --image", "\n"), ["add", "--image", image]);
    mesh.stop().await.unwrap();
}
