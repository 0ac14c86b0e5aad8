//! A member stays known while it is off.

use super::{GPU, misses};
use crate::support::{gpuvine, mesh, mesh_of_users, text};

#[deadline::test]
async fn a_stolen_laptop_is_listed_and_expelled_after_a_restart() {
    let mut mesh = mesh_of_users(&[("alpha", "admin", GPU), ("stolen", "ada", "none")]).await;
    mesh.nodes[1].kill().await.unwrap();
    let alpha = &mut mesh.nodes[0];
    alpha.leave().await.unwrap();
    alpha.start(None).await.unwrap();
    let listed = alpha.output(&["nodes"]).await.unwrap();
    assert!(listed.contains("stolen"), "{listed}");
    alpha.output(&["expel", "stolen"]).await.unwrap();
    let audit = alpha.output(&["audit"]).await.unwrap();
    assert!(audit.lines().any(|it| it.contains("expel") && it.contains("stolen")), "{audit}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_act_names_the_server_that_has_not_got_it() {
    let mut mesh = mesh_of_users(&[("alpha", "admin", GPU), ("beta", "ada", GPU)]).await;
    mesh.nodes[1].leave().await.unwrap();
    misses(&mesh.nodes[0], "beta").await;
    let limited = gpuvine(&mesh.nodes[0], &["limits", "set", "bob", "--gpus", "1"], b"").await;
    assert!(limited.status.success() && text(&limited.stderr).contains("beta"), "{limited:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_desktop_gets_only_the_jobs_that_name_it() {
    let mesh = mesh(&[("alpha", GPU), ("desktop", "none"), ("laptop", "none")]).await;
    for (options, node) in [(&[][..], "alpha\n"), (&["--node", "desktop"], "desktop\n")] {
        let line = [&["run", "-G0"], options, &["--", "printenv", "GPUVINE_NODE"]].concat();
        assert_eq!(mesh.nodes[2].output(&line).await.unwrap(), node);
    }
    mesh.stop().await.unwrap();
}
