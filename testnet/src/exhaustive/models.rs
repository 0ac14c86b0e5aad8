//! The models to check. Each is complete within its limits. One model with all limits combined
//! would have too many states, so each covers some faults.

use super::electing;
use super::gangs;
use super::leasing::Limits;
use super::recording;

/// No faults except those of the network.
pub(super) const NETWORK: Limits = Limits {
    attempts: 1,
    streams: 1,
    unreachable: 0,
    timers: 0,
    crashes: 0,
    home_crashes: 0,
    reboots: 0,
    cancels: 0,
    failures: 0,
    rivals: false,
    one_term: false,
    open_again: false,
};

/// An offer is lost. Its home connects to the node again and asks again.
pub(super) const LOST: Limits = Limits { attempts: 2, streams: 3, timers: 1, ..NETWORK };

/// Two controllers. Nodes and homes may learn of each one at any time.
const RIVALS: Limits = Limits { rivals: true, attempts: 2, streams: 2, timers: 1, ..NETWORK };

/// The models of leases.
pub(crate) const LEASES: [(&str, Limits); 9] = [
    ("lost-offers", LOST),
    ("rivals", RIVALS),
    ("rivals-of-one-term", Limits { one_term: true, ..RIVALS }),
    ("opened-again", Limits { one_term: true, open_again: true, attempts: 1, timers: 0, ..RIVALS }),
    ("failed-starts", Limits { timers: 0, failures: 1, unreachable: 1, ..LOST }),
    ("cancelled", Limits { cancels: 1, ..LOST }),
    ("node-crashes", Limits { crashes: 1, ..LOST }),
    ("home-crashes", Limits { home_crashes: 1, ..LOST }),
    ("node-reboots", Limits { reboots: 1, ..LOST }),
];

/// No faults except those of the network.
const QUIET: electing::Limits =
    electing::Limits { terms: 2, timers: 0, deaths: 0, crashes: 0, compares: 0 };

/// The models of elections.
pub(crate) const ELECTIONS: [(&str, electing::Limits); 3] = [
    ("elections", electing::Limits { terms: 3, timers: 4, deaths: 2, crashes: 1, ..QUIET }),
    ("elections-with-crashes", electing::Limits { timers: 3, deaths: 1, crashes: 2, ..QUIET }),
    (
        "elections-compared",
        electing::Limits { timers: 1, deaths: 1, compares: 1, crashes: 1, ..QUIET },
    ),
];

/// No faults except those of the network.
const STEADY: recording::Limits = recording::Limits {
    down: false,
    grants: 1,
    numbers: 9,
    losses: 0,
    replacements: 0,
    returns: 0,
    crash: None,
    spare: false,
    lasts: false,
};

/// Two nodes want to be the home, and each believes that it is right.
pub(super) const CONTESTED: recording::Limits =
    recording::Limits { grants: 0, numbers: 7, losses: 1, ..STEADY };

/// An attached job gets holders, and its home loses power at any step of that.
pub(super) const LASTING: recording::Limits =
    recording::Limits { lasts: true, grants: 2, crash: Some(0), ..STEADY };

/// The models of records.
pub(crate) const RECORDS: [(&str, recording::Limits); 11] = [
    ("records-of-a-home-that-crashes", recording::Limits { grants: 2, crash: Some(0), ..STEADY }),
    ("records-on-a-holder-that-crashes", recording::Limits { crash: Some(2), ..STEADY }),
    ("records-of-a-lasting-job", LASTING),
    (
        "records-of-a-lasting-job-taken-over",
        recording::Limits { numbers: 5, losses: 1, crash: None, ..LASTING },
    ),
    ("records-contested", CONTESTED),
    (
        "records-contested-by-a-home-that-crashes",
        recording::Limits { numbers: 5, crash: Some(0), ..CONTESTED },
    ),
    (
        "records-contested-on-a-holder-that-crashes",
        recording::Limits { numbers: 6, crash: Some(2), ..CONTESTED },
    ),
    (
        "records-taken-over",
        recording::Limits { down: true, numbers: 6, losses: 1, crash: Some(0), ..STEADY },
    ),
    ("records-moved", recording::Limits { numbers: 6, spare: true, ..CONTESTED }),
    ("records-replaced", recording::Limits { replacements: 1, spare: true, ..STEADY }),
    ("records-returned", recording::Limits { replacements: 1, returns: 1, ..STEADY }),
];

/// Nodes are lost, and the job goes to others.
pub(super) const LOST_NODES: gangs::Limits =
    gangs::Limits { leaves_lost_nodes: true, retries: 0, steps: 5, cuts: 1, heals: 1 };

/// The models of jobs over several nodes.
pub(crate) const GANGS: [(&str, gangs::Limits); 2] = [
    ("gangs-that-leave-lost-nodes", LOST_NODES),
    ("gangs-that-fail", gangs::Limits { leaves_lost_nodes: false, retries: 1, ..LOST_NODES }),
];
