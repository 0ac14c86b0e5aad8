//! The routes of the local API, as the OpenAPI document describes them.
//! `docs/reference/routes.md` is generated from this file.

use utoipa::openapi::path::HttpMethod::{Delete, Get, Post, Put};

use super::Route;
use crate::api::admin::{ActView, Ban, Banned, Invite, Invited, LimitChange, Limits};
use crate::api::admin::{Continued, ListedNode, Lost};
use crate::api::admin::{ReservationChange, Reservations};
use crate::api::all_jobs::{AllJobs, AllJobsQuery};
use crate::api::client::in_place::{InPlace, InPlaceNodes};
use crate::api::client::{Cancellation, Edited, HandOver, JobIds, Metrics, MetricsQuery};
use crate::api::disk::{Clean, Cleaned, Delivered, DiskQuery, Disks, OutputFollower};
use crate::api::events::{Events, EventsQuery};
use crate::api::history::{History, HistoryQuery, Usage, UsageBy, UsageQuery};
use crate::api::lending::{LendingChange, LendingView};
use crate::api::maintenance::{Checked, ProgramView, Reach, Setup};
use crate::api::mesh::{JobPage, JobsQuery, MeshJob, MeshQuery, MeshView};
use crate::api::services::ServiceView;
use crate::api::{
    Addresses, Changes, Drain, Explained, GpuView, JobView, NodeView, Revision, Status, Submit, Why,
};
use crate::model::change::JobChange;

pub(super) fn all() -> impl Iterator<Item = Route> {
    sections().into_iter().flat_map(|(_, routes)| routes)
}

/// The routes under their headings in the reference.
pub(super) fn sections() -> [(&'static str, Vec<Route>); 8] {
    [
        ("The whole mesh", mesh()),
        ("Nodes and GPUs", nodes()),
        ("Jobs", jobs()),
        ("Changing a job", job_changes()),
        ("Streams", streams()),
        ("Disk space", disks()),
        ("Administration", admins()),
        ("Upgrades", upgrades()),
    ]
}

fn get(path: &'static str, summary: &str) -> Route {
    Route::new(Get, path, summary)
}

fn post(path: &'static str, summary: &str) -> Route {
    Route::new(Post, path, summary)
}

fn mesh() -> Vec<Route> {
    let mut usage = get("/v1/mesh/usage", "Who has used the GPUs")
        .about(
            "The answer sums up GPU time and waiting time by `user`, `job`, `node`, `model` or \
             `day`.",
        )
        .query::<UsageQuery>();
    usage.refer::<UsageBy>();
    vec![
        get("/v1/mesh", "All nodes with their GPUs and load")
            .query::<MeshQuery>()
            .gives::<MeshView>(),
        get("/v1/mesh/jobs", "The jobs of all homes")
            .about(
                "Running jobs and idle services come first, then the queue, and then ended jobs.",
            )
            .query::<JobsQuery>()
            .gives::<JobPage>(),
        get("/v1/mesh/jobs/{job}", "One job of any home")
            .about("Name the job by its id, the start of its id, its number or its name.")
            .gives::<MeshJob>(),
        get("/v1/mesh/all-jobs", "All jobs in one answer")
            .about(
                "Without `since`, these are the jobs that have not ended. Each job has only the \
                 fields that differ from the previous job in the list.",
            )
            .query::<AllJobsQuery>()
            .gives::<AllJobs>(),
        get("/v1/mesh/history", "The history of the GPUs")
            .about("The answer has the load of each GPU, and the jobs that had the GPU.")
            .query::<HistoryQuery>()
            .gives::<History>(),
        usage.gives::<Usage>(),
        get("/v1/events", "What happens in the mesh").query::<EventsQuery>().gives::<Events>(),
    ]
}

fn nodes() -> Vec<Route> {
    vec![
        get("/v1/status", "This node and its mesh")
            .about("An expelled node answers with `\"expelled\": true`.")
            .gives::<Status>(),
        get("/v1/nodes", "All nodes")
            .about(
                "`all` adds the members that have been off for long. In the answer, `admin` says \
                 whether a node has that role, and `always_on` and `allow_users` show those \
                 settings. `ends_at` is the time at which a `temporary` node leaves, if it has \
                 one.",
            )
            .with::<bool>(&["all"])
            .lists::<ListedNode>(),
        get("/v1/gpus", "All GPUs")
            .about(
                "`live=true` measures `utilization` and `memory_free_bytes` now and adds \
                 `details`, which takes up to a second.",
            )
            .with::<bool>(&["live"])
            .lists::<GpuView>(),
        get("/v1/services", "All services")
            .about(
                "The answer lists each version of each service. With `live=false`, the daemon \
                 returns its cached values without asking other nodes.",
            )
            .with::<bool>(&["live"])
            .lists::<ServiceView>(),
        get("/v1/addresses", "Where other nodes reach this one").gives::<Addresses>(),
        get("/v1/changes", "Wait for a change")
            .about(
                "The answer comes after a minute at the latest. Its `seq` is the `since` of the \
                 next request.",
            )
            .with::<u64>(&["since"])
            .gives::<Changes>(),
        get("/v1/setup", "The paths that `doctor` needs")
            .about("A job needs these paths to test its GPUs.")
            .gives::<Setup>(),
        get("/v1/reachability", "Try connections with some members")
            .about(
                "The node tries TCP in both directions, and compares the clocks. `gpuvine doctor` \
                 uses this route.",
            )
            .lists::<Reach>(),
        get("/v1/openapi.json", "The OpenAPI document").gives_json(),
    ]
}

fn jobs() -> Vec<Route> {
    vec![
        get("/v1/jobs", "The jobs of this node")
            .about(
                "`all` adds the running jobs of other nodes, and `own` leaves out the jobs of \
                 other users.",
            )
            .with::<bool>(&["all", "own"])
            .lists::<JobView>(),
        post("/v1/jobs", "Submit a job, and attach to it unless it is detached")
            .about(
                "For a detached job, the answer comes when the job is on disk. `taken` adds \
                 frames that report how much input the task has read. `directory` is shown as the \
                 place where the job was submitted.",
            )
            .with::<bool>(&["taken"])
            .with::<String>(&["directory"])
            .takes::<Submit>()
            .gives::<JobView>()
            .upgrades(),
        post("/v1/explain", "Where a job would run")
            .about(
                "Nothing is submitted. The answer has the job's `command_line` and the `nodes`, \
                 the best first.",
            )
            .takes::<Submit>()
            .gives::<Explained>(),
        post("/v1/in-place", "The nodes that see the directory of a job")
            .about("These nodes would run the job in its submitter's directory.")
            .takes::<InPlace>()
            .gives::<InPlaceNodes>(),
        get("/v1/jobs/{job}", "One job")
            .about(
                "With `wait=true`, the answer comes as soon as the job has ended, or after 5 s at \
                 the latest.",
            )
            .with::<bool>(&["wait"])
            .gives::<JobView>(),
        get("/v1/jobs/{job}/metrics", "The loss and the other metrics of a job")
            .about(
                "The nodes of the job's attempts read them from its output and its files. Name \
                 an element of an array as `JOB.INDEX`.",
            )
            .query::<MetricsQuery>()
            .gives::<Metrics>(),
        get("/v1/jobs/{job}/why", "Why a job is in its state")
            .about(
                "`why` in the answer is a sentence. While the job waits, `candidates` lists the \
                 nodes that could run it, and the jobs that hold their GPUs.",
            )
            .gives::<Why>(),
        get("/v1/nodes/{node}/jobs", "Your jobs on another node").lists::<JobView>(),
    ]
}

fn job_changes() -> Vec<Route> {
    vec![
        post("/v1/jobs/{job}/cancel", "Cancel a job")
            .about("`now` sends SIGKILL immediately.")
            .with::<bool>(&["now"])
            .gives::<JobView>(),
        post("/v1/cancellations", "Cancel several jobs")
            .about(
                "At most 128 jobs are cancelled, in their order. The answer has a `job` or an \
                 `error` for each, and ends before the first job that you cannot cancel on this \
                 node.",
            )
            .with::<bool>(&["now"])
            .takes::<JobIds>()
            .lists::<Cancellation>(),
        post("/v1/jobs/{job}/hand-over", "Let an attached job outlast this machine")
            .about(
                "The job gets holders like a detached job, and this daemon downloads its `results` \
                 unless the client does. The job still ends when the client disconnects. The \
                 attached stream may then close, and the client attaches again.",
            )
            .takes::<HandOver>()
            .gives::<JobView>(),
        post("/v1/jobs/{job}/detach", "Detach a job that was handed over")
            .about("Repeat the request after the error `not_ready`.")
            .gives::<JobView>(),
        post("/v1/jobs/{job}/hold", "Hold a waiting job").gives::<JobView>(),
        post("/v1/jobs/{job}/release", "Let a held job start").gives::<JobView>(),
        post("/v1/jobs/{job}/requeue", "Start a running job again")
            .about("The job must be detached. It is ended, and goes back into the queue.")
            .gives::<JobView>(),
        post("/v1/jobs/{job}/update", "Change a job")
            .about(
                "The job must not have ended. The body has any of `time_limit_secs` (0 for none), \
                 `priority`, `name` and, for an array, `at_once`.",
            )
            .takes::<JobChange>()
            .gives::<JobView>(),
        get("/v1/jobs/{job}/edited", "When edits have changed a job's code, or null").gives_json(),
        Route::new(Put, "/v1/jobs/{job}/edited", "Record when edits have changed a job's code")
            .about("`gpuvine sync` sends the times of its `first` and `last` change.")
            .takes::<Edited>()
            .gives_json(),
        get("/v1/jobs/{job}/revision", "The git commit of a job, or null").gives_json(),
        Route::new(Put, "/v1/jobs/{job}/revision", "Keep a git commit with a job")
            .about("The body includes the uncommitted changes. The job must be one of this node.")
            .takes::<Revision>()
            .gives_json(),
        post("/v1/tasks/{job}/end", "End what a job of another node runs on this one")
            .about("Only root and the daemon's user may do this.")
            .with::<bool>(&["now"])
            .gives::<JobView>(),
        post("/v1/processes/{pid}/adopt", "Make a job of a process")
            .about(
                "The process must already use GPUs of this machine. If it cannot become a job, \
                 the error is `cannot_adopt`.",
            )
            .with::<String>(&["name"])
            .gives::<JobView>(),
    ]
}

fn streams() -> Vec<Route> {
    let offsets = ["from_attempt", "stdout", "stderr", "tail"];
    let routes = [
        get("/v1/jobs/{job}/logs", "Read the output of a job")
            .about(
                "`stream` is `stdout`, `stderr` or `both`. The offsets, `from_attempt`, `tail` \
                 and `skip_redraws` work as for `attach`. `since` leaves out the output from \
                 before that time, with a precision of ten seconds or a thousandth of the run \
                 time, whichever is larger. For an element of an array, `last=INDEX` adds the \
                 output of the following elements of the same task, up to that index.",
            )
            .with::<u64>(&offsets)
            .with::<u64>(&["attempt", "last"])
            .with::<bool>(&["follow", "skip_redraws"])
            .with::<String>(&["stream", "since"]),
        post("/v1/jobs/{job}/attach", "Attach to a job")
            .about(
                "`stdout`, `stderr` and `stdin` are the offsets at which to continue, for example \
                 after a restart of the daemon. Leave out `stdin` if the input has ended. The \
                 offsets belong to the attempt `from_attempt`. If the job was started again \
                 since, the output starts at the first byte of the latest attempt; with \
                 `all_attempts=true`, no attempt is skipped. `tail=N` starts at the last N lines \
                 of each output instead. With `skip_redraws=true`, those lines have only the \
                 latest state of each progress bar. With `only_output=true`, a job that was handed \
                 over does not end with the client.",
            )
            .with::<u64>(&offsets)
            .with::<bool>(&["all_attempts", "only_output", "skip_redraws"])
            .with::<u64>(&["stdin"]),
        post("/v1/jobs/{job}/input", "Send the input of a job that was handed over")
            .about("The stream has only the frames for input. `stdin` is their first offset.")
            .with::<u64>(&["stdin"]),
        post("/v1/jobs/{job}/access", "Connect to a port or a new process in a job")
            .about(
                "`port` is a port on localhost in the job. Without `port`, the new process reads \
                 the messages in `src/model/access.rs`. Repeat the request after the error \
                 `not_running` (the job has not started after 3 s) or `port_closed` (nothing \
                 listens there). `look=true` only waits until the port is open.",
            )
            .with::<u16>(&["port"]),
        post("/v1/services/{owner}/{name}", "Connect to a service").about(
            "The connection becomes one to a replica, and waits if the replica has to start. \
                 `owner` is the id of the service's owner. With `guest=true`, the owner can call \
                 only the paths that other users may call.",
        ),
        get("/v1/jobs/{job}/elements", "Learn which elements of an array have output")
            .about("The stream continues until the array has ended."),
        post("/v1/jobs/{job}/edits", "Store edits for the next start of a job")
            .about(
                "The stream has the messages in `src/model/edits.rs`. The home refuses the edits \
                 unless the attempt `running` runs or, without that parameter, the job waits.",
            )
            .with::<u64>(&["running"]),
        post("/v1/jobs/{job}/folder", "Connect to the directory of a job")
            .about("The stream lists, gets or adds files."),
        post("/v1/files/{manifest}", "Offer the files of a new job")
            .with::<u64>(&["lend"])
            .with::<bool>(&["direct"]),
    ];
    routes.into_iter().map(Route::upgrades).collect()
}

fn disks() -> Vec<Route> {
    let follower = "/v1/jobs/{job}/follower";
    vec![
        get("/v1/disk", "What uses disk space on the nodes")
            .about("The parameters filter the list.")
            .query::<DiskQuery>()
            .gives::<Disks>(),
        post("/v1/disk/clean", "Remove files on a node")
            .about("`ids` names items that `GET /v1/disk` has listed.")
            .takes::<Clean>()
            .gives::<Cleaned>(),
        post("/v1/disk/delivered", "Report that results or output have arrived")
            .about(
                "The nodes may then remove them. `\"all\": true` includes the files that `--out` \
                 has not named.",
            )
            .takes::<Delivered>()
            .gives_json(),
        post("/v1/disk/{node}/{task}/folder", "Connect to the directory of an ended task")
            .with::<u32>(&["element"])
            .upgrades(),
        get(follower, "Who writes the output of a job to files, or null").gives_json(),
        Route::new(Put, follower, "Record who writes the output of a job to files")
            .takes::<OutputFollower>()
            .gives_json(),
        Route::new(Delete, follower, "Record that the output of a job is written").gives_json(),
    ]
}

fn admins() -> Vec<Route> {
    vec![
        post("/v1/drain", "Drain or undrain a node")
            .about(
                "A drained node accepts no new jobs. Without `node`, the request is for this \
                 node. Another node must belong to the same user, unless an admin asks. The \
                 answer comes when the change is on that node's disk, and has `warnings` if the \
                 change affects jobs or reservations.",
            )
            .takes::<Drain>()
            .gives::<NodeView>(),
        post("/v1/lost", "Say that a server is off")
            .about(
                "This is for a mesh with two servers. The answer has the number of `jobs` that \
                 continue.",
            )
            .takes::<Lost>()
            .gives::<Continued>(),
        post("/v1/leave", "Stop the daemon")
            .about(
                "The machine stays a member, and the process ends shortly after the answer. A \
                 drained server and a temporary node first give their jobs to other nodes. \
                 `jobs_left` in the answer counts the jobs of a drained server that no other \
                 server has taken.",
            )
            .gives_json(),
        post("/v1/tickets", "Make a ticket")
            .about(
                "For admins. `roles` is a list such as `\"node,submit\"`, or `\"temporary\"`. The \
                 answer has the `ticket`, its `id`, and the `old_nodes` that refuse it.",
            )
            .takes::<Invite>()
            .gives::<Invited>(),
        post("/v1/bans", "Expel, remove or revoke")
            .about(
                "For admins. The body is `{\"expel\": {\"node\": ID}}`, `{\"remove\": {\"user\": \
                 \"ada\", \"force\": false}}` or `{\"revoke\": {\"ticket\": ID}}`. The first two \
                 may also have a time as `since`. The answer has the `machines` that have lost \
                 their membership, and the `old_nodes` that still accept them.",
            )
            .takes::<Ban>()
            .gives::<Banned>(),
        post("/v1/expel", "Expel with the mesh key")
            .about("The body is signed with that key. The audit log gets no entry.")
            .takes_bytes()
            .gives_json(),
        get("/v1/lending", "Whether this node is lent").gives::<LendingView>(),
        post("/v1/lending", "Lend this node, or take it back")
            .about(
                "The body is `{\"lend\": {}}`, `{\"reclaim\": {\"now\": false}}` or `\"unset\"`.",
            )
            .takes::<LendingChange>()
            .gives::<LendingView>(),
        get("/v1/reservations", "The GPUs that admins have reserved").gives::<Reservations>(),
        post("/v1/reservations", "Add or remove a reservation")
            .about(
                "For admins. The body is `{\"add\": {\"user\": \"@vision\", \"gpus\": \"a100:8\", \
                 \"from\": TIME, \"until\": TIME}}` or `{\"remove\": {\"id\": ID}}`.",
            )
            .takes::<ReservationChange>()
            .gives::<Reservations>(),
        get("/v1/limits", "The limits of users").gives::<Limits>(),
        post("/v1/limits", "Change a limit")
            .about(
                "For admins. Only the given values change, unless `\"unset\": true` removes the \
                 others. 4294967295 GPUs means any number.",
            )
            .takes::<LimitChange>()
            .gives::<Limits>(),
        get("/v1/audit", "The audit log")
            .about("The oldest action comes first. `since` is a Unix time in milliseconds.")
            .with::<u64>(&["since"])
            .lists::<ActView>(),
        get("/v1/admin/{node}/jobs", "All jobs of another node")
            .about("For admins.")
            .lists::<JobView>(),
        post("/v1/admin/{node}/tasks/{job}/end", "End the tasks of a job on another node")
            .about("For admins. This works without the job's home.")
            .with::<bool>(&["now"])
            .gives::<JobView>(),
    ]
}

/// The same routes for this node and, for admins, for another one.
fn upgrades() -> Vec<Route> {
    let paths = [
        ["/v1/upgrade", "/v1/upgrade/check", "/v1/upgrade/start"],
        [
            "/v1/admin/{node}/upgrade",
            "/v1/admin/{node}/upgrade/check",
            "/v1/admin/{node}/upgrade/start",
        ],
    ];
    let routes = |[program, check, start]: [&'static str; 3]| {
        [
            get(program, "The program of the node")
                .about(
                    "The answer has its `version`, `platform` and BLAKE3 `hash`, whether the node \
                     `is_allowed` to replace it, and the last `failure`.",
                )
                .gives::<ProgramView>(),
            Route::new(Put, program, "Store a part of a new program")
                .with::<u64>(&["offset"])
                .takes_bytes()
                .gives_json(),
            Route::new(Delete, program, "Discard the new program").gives_json(),
            post(check, "Let the new program check the settings")
                .with::<String>(&["hash"])
                .gives::<Checked>(),
            post(start, "Try and install the new program").with::<String>(&["hash"]).gives_json(),
        ]
    };
    paths.into_iter().flat_map(routes).collect()
}
