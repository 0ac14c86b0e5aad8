//! Admins invite, expel, set limits and cancel jobs from their own machines.

use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, PATIENCE, View};
use gpuvine::api::client::ClientError;
use gpuvine::api::{JobStatus, JobView, NodeStatus};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{LOOPBACK, code, gpuvine, laptop_options, mesh, program, text};

const ADMIN: [&str; 2] = ["--role", "node,submit,admin"];

/// Adds a node with a ticket of the node at `by`.
async fn add(mesh: &mut Mesh, by: usize, name: &str, gpus: &str, options: &[&str]) {
    let ticket = mesh.nodes[by].output(&[&["invite"], options].concat()).await.unwrap();
    let mut node = Node::new(&program(), mesh.root(), name, &["--gpus", gpus]);
    node.start(Some(ticket.trim())).await.unwrap();
    let is_admitted = |view: &View| view.status.controller.is_some().then_some(());
    node.until("it is admitted", is_admitted).await.unwrap();
    mesh.nodes.push(node);
}

async fn json(node: &Node, arguments: &[&str]) -> Value {
    serde_json::from_str(&node.output(&[arguments, &["--json"]].concat()).await.unwrap()).unwrap()
}

/// Each act as `node action subject scope`.
async fn audit(node: &Node) -> Vec<String> {
    let line = |act: &Value| {
        ["node_name", "action", "subject", "scope"].map(|key| act[key].as_str().unwrap()).join(" ")
    };
    json(node, &["audit"]).await.as_array().unwrap().iter().map(line).collect()
}

/// Waits until a node lists this act.
pub(crate) async fn has_act(node: &Node, act: &str) {
    let wait = async {
        let mut seen = 0;
        while !audit(node).await.iter().any(|line| line == act) {
            seen = node.client().changes(seen).await.unwrap();
        }
    };
    let waited = tokio::time::timeout(PATIENCE, wait).await;
    assert!(waited.is_ok(), "{} lacks `{act}`: {:#?}", node.name, audit(node).await);
}

async fn notes(node: &Node, reason: &str) {
    let is_noted = |view: &View| view.status.notes.iter().any(|it| it.contains(reason));
    node.until(reason, |view| is_noted(view).then_some(())).await.unwrap();
}

async fn fails(node: &Node, arguments: &[&str], reason: &str) {
    let output = gpuvine(node, arguments, b"").await;
    let told = text(&output.stderr);
    assert!(code(&output) == 1 && told.contains(reason), "{arguments:?}: {told}");
}

/// A new machine with this ticket is refused for good.
async fn cannot_join(mesh: &Mesh, name: &str, ticket: &Value, reason: &str) {
    let node = Node::new(&program(), mesh.root(), name, &[]);
    let up = ["up", "--no-mdns", "--listen", LOOPBACK, "--gpus", "none", "--join"];
    fails(&node, &[&up[..], &[ticket["ticket"].as_str().unwrap()]].concat(), reason).await;
}

#[deadline::test]
#[ignore = "slow"]
async fn without_the_founders_machine_an_admin_invites_expels_and_sets_limits() {
    let mut mesh = mesh(&[("founder", "none")]).await;
    let first = gpuvine(&mesh.nodes[0], &["invite"], b"").await;
    assert!(text(&first.stderr).contains("this machine is the only admin"));
    add(&mut mesh, 0, "admin", "none", &[&ADMIN[..], &["--user", "ada"]].concat()).await;
    add(&mut mesh, 0, "sold", "none", &[]).await;
    add(&mut mesh, 0, "asleep", "none", &[]).await;
    mesh.settle().await.unwrap();
    mesh.nodes[3].leave().await.unwrap();
    mesh.nodes[0].kill().await.unwrap();
    std::fs::remove_dir_all(&mesh.nodes[0].dir).unwrap();

    add(&mut mesh, 1, "new", "sim:2xA100-80G", &[]).await;
    mesh.settle().await.unwrap();
    let [_, admin, sold, _, new] = &mesh.nodes[..] else { panic!() };
    assert_eq!(admin.output(&["run", "-q", "-G2", "--", "echo", "ran"]).await.unwrap(), "ran\n");
    let told = admin.output(&["expel", "sold"]).await.unwrap();
    assert!(told.starts_with("sold is permanently expelled"), "{told}");
    notes(sold, "it was expelled from the mesh").await;
    admin.output(&["limits", "set", "ada", "--gpus", "1", "--priority", "5"]).await.unwrap();
    has_act(new, "admin limit ada mesh").await;
    let ada = json!({
        "user": "ada", "gpus": 1, "gpus_from": "rule", "priority": 5, "priority_from": "rule"
    });
    assert_eq!(json(new, &["limits"]).await[1], ada);

    // The node that was off catches up from one that has the acts only from its disk.
    let address = new.client().addresses().await.unwrap().addresses.remove(0);
    for at in [1, 2, 4] {
        mesh.nodes[at].kill().await.unwrap();
    }
    mesh.nodes[4].start(None).await.unwrap();
    std::fs::write(mesh.nodes[3].dir.join("config.toml"), format!("peers = ['{address}']"))
        .unwrap();
    mesh.nodes[3].start(None).await.unwrap();
    has_act(&mesh.nodes[3], "admin expel sold mesh").await;
    assert_eq!(json(&mesh.nodes[3], &["limits"]).await[1], ada);
    mesh.nodes[4].kill().await.unwrap();
    mesh.nodes[2].start(None).await.unwrap();
    notes(&mesh.nodes[2], "it was expelled from the mesh").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn limits_show_what_applies() {
    let mut mesh = Mesh::empty().unwrap();
    let founder = Node::new(&program(), mesh.root(), "founder", &["--gpus", "none"]);
    std::fs::create_dir(&founder.dir).unwrap();
    std::fs::write(founder.dir.join("config.toml"), "gpus_per_user = { '*' = 2, bob = 3 }")
        .unwrap();
    mesh.join(founder).await.unwrap();
    add(&mut mesh, 0, "admin", "none", &ADMIN).await;
    mesh.settle().await.unwrap();
    let limits = async |line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        let table = mesh.nodes[1].output(&arguments).await.unwrap();
        let row = |row: &str| row.split_whitespace().collect::<Vec<_>>().join(" ");
        table.lines().skip(1).map(row).collect::<Vec<_>>()
    };
    let founders =
        ["* 2 0", "bob 3 0"].map(|row| format!("{row} GPUs from the founder's gpus_per_user"));
    assert_eq!(limits("limits").await, founders);
    limits("limits set ada --gpus any").await;
    limits("limits set ada --priority -1").await;
    let all = ["* 6 1", "ada any -1", "bob 6 1 GPUs from *, priority from *"];
    assert_eq!(limits("limits set * --gpus 6 --priority 1").await, all);
    limits("limits unset *").await;
    assert_eq!(limits("limits unset ada").await, founders);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn tickets_are_revoked_and_users_removed() {
    let mut mesh = mesh(&[("founder", "none")]).await;
    add(&mut mesh, 0, "admin", "none", &["--role", "submit,admin", "--user", "ada"]).await;
    add(&mut mesh, 0, "laptop", "none", &["--user", "bob"]).await;
    mesh.settle().await.unwrap();
    let [founder, admin, laptop] = &mesh.nodes[..] else { panic!() };
    fails(admin, &["invite"], "has the roles submit,admin, and cannot give node,submit").await;
    let by_id = json(admin, &["invite", "--role", "submit"]).await;
    let by_text = json(founder, &["invite"]).await;
    let of_bob = json(founder, &["invite", "--user", "bob"]).await;
    admin.output(&["revoke", by_id["id"].as_str().unwrap()]).await.unwrap();
    let ticket = by_text["ticket"].as_str().unwrap();
    assert_eq!(code(&gpuvine(admin, &["revoke", "-"], ticket.as_bytes()).await), 0);
    fails(admin, &["revoke", "0123456789ab"], "neither a ticket of this mesh nor its id").await;
    fails(admin, &["remove", "bobb"], "no known machine or ticket names the user bobb").await;
    fails(admin, &["remove", "ada"], "would end the membership of this machine").await;
    let told = admin.output(&["remove", "bob"]).await.unwrap();
    assert_eq!(told, "bob is removed, with all tickets and these machines: laptop\n");
    notes(laptop, "its user bob was removed").await;
    has_act(founder, "admin remove bob mesh").await;
    cannot_join(&mesh, "one", &by_id, "its ticket was revoked").await;
    cannot_join(&mesh, "two", &by_text, "its ticket was revoked").await;
    cannot_join(&mesh, "three", &of_bob, "its user bob was removed").await;
    add(&mut mesh, 0, "back", "none", &["--user", "bob"]).await;
    mesh.stop().await.unwrap();
}

/// The status line of the answer to a request with the header of admins.
async fn as_admin(node: &Node, request: &str) -> String {
    let mut socket = tokio::net::UnixStream::connect(node.dir.join("gpuvine.sock")).await.unwrap();
    let request = format!("{request} HTTP/1.0\r\nhost: gpuvine\r\ngpuvine-admin: 1\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer.lines().next().unwrap().to_owned()
}

#[deadline::test]
#[ignore = "slow"]
async fn only_an_admin_sees_and_cancels_any_job_and_drains_any_node() {
    let mut mesh = mesh(&[("founder", "none")]).await;
    add(&mut mesh, 0, "admin", "none", &ADMIN).await;
    add(&mut mesh, 1, "bobs", "sim:1xA100-80G", &["--user", "bob"]).await;
    add(&mut mesh, 1, "eves", "none", &["--user", "eve"]).await;
    mesh.settle().await.unwrap();
    let [_, admin, bobs, eves] = &mesh.nodes[..] else { panic!() };
    let run = ["run", "-q", "--name", "train", "--", "sh", "-c", "echo loss; exec sleep 600"];
    let mut run = bobs.gpuvine(&run).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    run.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).await.unwrap();
    let job = bobs.client().job("train").await.unwrap().id;
    let home = bobs.client().status().await.unwrap().node;

    let all = ["invite", "expel bobs", "remove bob", "revoke 0123456789ab", "limits unset bob"];
    for line in all {
        fails(eves, &line.split(' ').collect::<Vec<_>>(), "does not have the role `admin`").await;
    }
    for node in [admin, eves] {
        let seen =
            node.until("it sees the job", |view| view.gpus.iter().find_map(|it| it.job.clone()));
        seen.await.unwrap();
    }
    fails(eves, &["cancel", &job], "belongs to bob").await;
    fails(eves, &["drain", "bobs"], "name the same user").await;
    for path in ["admin", "nodes"] {
        let answer = as_admin(eves, &format!("POST /v1/{path}/{home}/jobs/{job}/cancel")).await;
        assert!(answer.contains("403"), "{answer}");
    }

    assert_eq!(json(admin, &["jobs"]).await, json!([]));
    let listed: Vec<JobView> = serde_json::from_value(json(admin, &["jobs", "-a"]).await).unwrap();
    assert!(listed.len() == 1 && listed[0].command.is_some(), "{listed:?}");
    assert_eq!(admin.output(&["logs", &job]).await.unwrap(), "loss\n");
    assert!(admin.output(&["show", &job]).await.unwrap().contains("exec sleep 600"));
    fails(admin, &["cancel", "train"], "belongs to bob").await;
    fails(admin, &["exec", &job, "--", "true"], "an admin can only").await;
    fails(admin, &["ls", &job], "an admin can only").await;
    admin.output(&["drain", "bobs", "--reason", "new driver"]).await.unwrap();
    admin.output(&["drain", "bobs"]).await.unwrap();
    admin.output(&["cancel", &job]).await.unwrap();
    assert!(!run.wait().await.unwrap().success());
    assert_eq!(bobs.client().job(&job).await.unwrap().state, JobStatus::Cancelled);
    assert_eq!(bobs.client().status().await.unwrap().state, NodeStatus::Draining);

    let cancelled = format!("admin cancel {job} mesh");
    has_act(bobs, &cancelled).await;
    bobs.output(&["undrain"]).await.unwrap();
    mesh.nodes[2].kill().await.unwrap();
    mesh.nodes[2].start(None).await.unwrap();
    let acts = ["admin drain bobs mesh", &cancelled, "bobs undrain bobs local"];
    assert_eq!(audit(&mesh.nodes[2]).await[4..], acts);
    has_act(&mesh.nodes[0], &cancelled).await;
    assert_eq!(audit(&mesh.nodes[0]).await[4..], acts[..2]);
    mesh.stop().await.unwrap();
}

/// The thief uses the laptop while it reaches only a node that has not heard of the expulsion.
#[deadline::test]
#[ignore = "slow"]
async fn an_expelled_admin_changes_nothing_and_its_earlier_invitees_stay() {
    let mut mesh = mesh(&[("founder", "none")]).await;
    add(&mut mesh, 0, "stolen", "none", &ADMIN).await;
    add(&mut mesh, 1, "honest", "none", &ADMIN).await;
    add(&mut mesh, 1, "unaware", "none", &[]).await;
    mesh.settle().await.unwrap();
    mesh.nodes[1].output(&["limits", "set", "ada", "--gpus", "4"]).await.unwrap();
    has_act(&mesh.nodes[2], "stolen limit ada mesh").await;
    for at in [0, 1, 3] {
        mesh.nodes[at].leave().await.unwrap();
    }
    mesh.nodes[2].output(&["expel", "stolen"]).await.unwrap();
    mesh.nodes[2].kill().await.unwrap();

    for at in [1, 3] {
        mesh.nodes[at].start(None).await.unwrap();
    }
    add(&mut mesh, 1, "thiefs", "none", &ADMIN).await;
    mesh.nodes[1].output(&["limits", "set", "ada", "--gpus", "0"]).await.unwrap();
    mesh.nodes[1].output(&["limits", "set", "eve", "--gpus", "99"]).await.unwrap();
    has_act(&mesh.nodes[3], "stolen limit eve mesh").await;

    mesh.nodes[2].start(None).await.unwrap();
    let [_, stolen, honest, unaware, thiefs] = &mesh.nodes[..] else { panic!() };
    has_act(unaware, "stolen limit eve void").await;
    for node in [honest, unaware] {
        let limits = json(node, &["limits"]).await;
        assert_eq!((limits.as_array().unwrap().len(), &limits[1]["gpus"]), (2, &json!(4)));
    }
    notes(thiefs, "its ticket comes from an admin that was expelled").await;
    notes(stolen, "it was expelled from the mesh").await;
    let home = unaware.client().status().await.unwrap().node;
    let refused = stolen.client().of_home(home).jobs(false).await;
    assert!(matches!(refused, Err(ClientError::Api(_))), "{refused:?}");
    honest.output(&["limits", "set", "bob", "--gpus", "1"]).await.unwrap();
    has_act(unaware, "honest limit bob mesh").await;
    mesh.nodes[4].kill().await.unwrap();
    mesh.nodes[1].kill().await.unwrap();
    mesh.nodes[1].start(None).await.unwrap();
    notes(&mesh.nodes[1], "it was expelled from the mesh").await;
    fails(&mesh.nodes[1], &["invite"], "this machine is no admin").await;
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_admin_cleans_up_after_a_removed_user_and_an_expelled_server() {
    let mut mesh = mesh(&[("admin", "none")]).await;
    add(&mut mesh, 0, "server", "sim:1xA100-80G", &[]).await;
    let ticket = mesh.nodes[0].output(&["invite", "--user", "bob"]).await.unwrap();
    let mut bobs = Node::new(&program(), mesh.root(), "bobs", &laptop_options());
    bobs.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(bobs);
    mesh.settle().await.unwrap();
    let [admin, server, bobs] = &mesh.nodes[..] else { panic!() };
    let runs = |view: &View| view.jobs.iter().find(|job| job.state == JobStatus::Running).cloned();
    // The home of this job is the laptop.
    let mut run = bobs.gpuvine(&["run", "-q", "--", "sleep", "600"]);
    let _run = run.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let running = bobs.until("its job runs", runs).await.unwrap().id;
    let waiting = bobs.output(&["submit", "true"]).await.unwrap().trim().to_owned();
    let is_leased = |view: &View| view.nodes.iter().any(|it| it.jobs_running > 0).then_some(());
    admin.until("the GPU is leased", is_leased).await.unwrap();

    let told = text(&gpuvine(admin, &["remove", "bob"], b"").await.stderr);
    assert!(told.contains(&format!("gpuvine cancel {running}")), "{told}");
    has_act(server, "admin remove bob mesh").await;
    admin.output(&["cancel", &running]).await.unwrap();
    let output = gpuvine(server, &["wait", &waiting], b"").await;
    let ended = server.client().job(&waiting).await.unwrap();
    assert!(code(&output) != 0 && ended.reason.unwrap().contains("its user was removed"));
    notes(bobs, "expelled").await;
    fails(bobs, &["submit", "true"], "this machine was expelled").await;

    admin.output(&["expel", "server"]).await.unwrap();
    let ticket = admin.output(&["invite"]).await.unwrap();
    let mut again =
        Node::new(&program(), &mesh.root().join("again"), "server", &["--gpus", "none"]);
    again.start(Some(ticket.trim())).await.unwrap();
    let has_two = |view: &View| view.nodes.iter().filter(|it| it.name == "server").nth(1).cloned();
    admin.until("the name is there twice", has_two).await.unwrap();
    admin.output(&["run", "-G0", "--node", "server", "--", "true"]).await.unwrap();
    mesh.nodes.push(again);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_drained_server_hands_over_its_jobs_and_gets_no_more() {
    let gpu = "sim:1xA100-80G";
    let mesh = mesh(&[("admin", "none"), ("one", gpu), ("two", gpu)]).await;
    let admin = &mesh.nodes[0];
    let submit = async || {
        let output = admin.output(&["submit", "--json", "--hold", "true"]).await.unwrap();
        serde_json::from_str::<Value>(&output).unwrap()
    };
    let first = submit().await;
    admin.output(&["drain", first["home"].as_str().unwrap()]).await.unwrap();
    let has_moved = |view: &View| view.jobs.iter().find(|it| it.home != first["home"]).map(drop);
    admin.until("the other server has the job", has_moved).await.unwrap();
    let is_drained =
        |view: &View| view.nodes.iter().find(|it| it.state == NodeStatus::Draining).cloned();
    admin.until("the node is drained", is_drained).await.unwrap();
    assert_ne!(submit().await["home"], first["home"]);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_ticket_of_an_admin_is_revoked_when_its_uses_are_spent() {
    let mut mesh = mesh(&[("founder", "none")]).await;
    // The second ticket is from an admin without the mesh key.
    for (by, names) in [&["one", "two"][..], &["three"]].into_iter().enumerate() {
        let uses = format!("--uses={}", names.len());
        let ticket = json(&mesh.nodes[by], &["invite", ADMIN[0], ADMIN[1], &uses]).await;
        for name in names {
            let mut node = Node::new(&program(), mesh.root(), name, &laptop_options());
            node.start(ticket["ticket"].as_str()).await.unwrap();
            mesh.nodes.push(node);
            mesh.settle().await.unwrap();
        }

        let act = format!("{} revoke {} mesh", mesh.nodes[by].name, ticket["id"].as_str().unwrap());
        has_act(&mesh.nodes[0], &act).await;
        cannot_join(&mesh, &format!("late{by}"), &ticket, "its ticket was revoked").await;
    }
    mesh.nodes[3].output(&["limits", "set", "bob", "--gpus", "1"]).await.unwrap();
    has_act(&mesh.nodes[0], "three limit bob mesh").await;
    mesh.stop().await.unwrap();
}
