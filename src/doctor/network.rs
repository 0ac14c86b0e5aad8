//! Checks the ports in both directions, and the clock.

use std::fs;

use super::{Finding, Machine, block_on, output};
use crate::api::maintenance::Reach;
use crate::api::messages::list;
use crate::config::DEFAULT_PORT;
use crate::daemon::mesh::reach::{answers_at, socket_address};
use crate::net::is_taken;

/// A clock that is further off lets tickets expire, and jobs with `--begin` start, at wrong times.
const CLOCK_OFF_MAX_SECS: u64 = 10;

const SET_CLOCK: &str = "sudo timedatectl set-ntp true";

pub(super) fn check(machine: &Machine) -> Vec<Finding> {
    let (mut found, reaches) = match &machine.daemon {
        None => (before_start(machine), Vec::new()),
        Some(daemon) => match block_on(machine.client.reachability()).and_then(Result::ok) {
            Some(reaches) => (with_members(&reaches, &daemon.status.addresses), reaches),
            None => {
                let finding = Finding::warning("ports", "the daemon has not tried them");
                let restart = format!("{} start --restart    # if it is older", machine.gpuvine());
                (vec![finding.fix(restart)], Vec::new())
            }
        },
    };
    if !machine.inviters.is_empty() {
        found.push(match block_on(answers_at(&machine.inviters)) {
            Some(true) => Finding::ok("ports out", "the machine that made the ticket answers"),
            _ => {
                let tried = list(
                    machine.inviters.iter().filter_map(|it| Some(socket_address(it)?.to_string())),
                );
                let port = port(&machine.inviters);
                Finding::problem(
                    "ports out",
                    format!("the machine that made the ticket does not answer at {tried}"),
                )
                .fix(format!(
                    "sudo ufw allow {port}    # on that machine; behind a router, forward the port"
                ))
            }
        });
    }
    found.push(clock(&reaches));
    found
}

fn port(addresses: &[String]) -> u16 {
    let address = addresses.iter().find_map(|address| socket_address(address));
    address.map_or(DEFAULT_PORT, |address| address.port())
}

/// The firewall of this machine if it is a known one, and the command that opens a port in it.
fn firewall(port: u16) -> (Option<&'static str>, String) {
    let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    let allow = format!("sudo ufw allow {port}");
    if ufw.lines().any(|line| line.trim() == "ENABLED=yes") {
        (Some("ufw"), allow)
    } else if output("systemctl", &["is-active", "firewalld"]).is_some() {
        let open = format!("sudo firewall-cmd --permanent --add-port={port}/{{tcp,udp}}");
        (Some("firewalld"), format!("{open} && sudo firewall-cmd --reload"))
    } else {
        (None, format!("{allow}    # or the same in your firewall or router, for TCP and UDP"))
    }
}

fn before_start(machine: &Machine) -> Vec<Finding> {
    let listen = &machine.config.listen;
    let port = port(listen);
    let taken = listen.iter().find(|address| address.parse().is_ok_and(|it| is_taken(&it)));
    vec![match (taken, firewall(port)) {
        (Some(address), _) => {
            Finding::problem("ports in", format!("another program listens on {address}")).fix(
                format!(
                    "sudo ss -ltnp 'sport = {port}'    # stop it, or use `gpuvine start --listen`"
                ),
            )
        }
        (None, (Some(name), open)) => {
            Finding::warning("ports in", format!("port {port} is free, but {name} may block it"))
                .fix(open)
        }
        (None, _) => {
            Finding::ok("ports in", format!("port {port} is free; members try it after the start"))
        }
    }]
}

fn with_members(reaches: &[Reach], addresses: &[String]) -> Vec<Finding> {
    if reaches.is_empty() {
        return vec![Finding::ok("ports", "no other member is there to try them")];
    }
    let names = |is_meant: fn(&Reach) -> bool| {
        let names: Vec<&str> =
            reaches.iter().filter(|it| is_meant(it)).map(|it| &*it.node).collect();
        (!names.is_empty()).then(|| list(names))
    };
    let port = port(addresses);
    let cost = "so a job cannot run on both";
    let incoming =
        match (names(|it| it.incoming == Some(false)), names(|it| it.incoming == Some(true))) {
            (Some(names), _) => {
                let why = format!("{names} cannot connect to TCP port {port} here, {cost}");
                Some(Finding::warning("ports in", why).fix(firewall(port).1))
            }
            (None, names) => names.map(|names| {
                Finding::ok("ports in", format!("{names} can connect to this machine"))
            }),
        };
    let outgoing = match names(|it| !it.outgoing) {
        Some(names) => {
            Finding::warning("ports out", format!("this machine cannot connect to {names}, {cost}"))
                .fix(format!("gpuvine doctor    # on {names}"))
        }
        None => Finding::ok(
            "ports out",
            format!("this machine can connect to {}", names(|_| true).unwrap_or_default()),
        ),
    };
    incoming.into_iter().chain([outgoing]).collect()
}

fn clock(reaches: &[Reach]) -> Finding {
    let compared = reaches.iter().filter_map(|it| Some((it.clock_ahead_secs?, &it.node)));
    // If one member agrees, the others are wrong.
    match compared.min_by_key(|(ahead, _)| ahead.unsigned_abs()) {
        Some((ahead, node)) if ahead.unsigned_abs() > CLOCK_OFF_MAX_SECS => {
            let side = if ahead > 0 { "ahead of" } else { "behind" };
            let why = format!("it is {} s {side} that of {node}", ahead.unsigned_abs());
            Finding::problem("clock", why)
                .fix(format!("{SET_CLOCK}    # on the machine that is wrong"))
        }
        Some((_, node)) => Finding::ok("clock", format!("it agrees with that of {node}")),
        None => match output("timedatectl", &["show", "--property=NTPSynchronized", "--value"])
            .as_deref()
        {
            Some("no") => {
                Finding::warning("clock", "it is not synchronized, and tickets expire by it")
                    .fix(SET_CLOCK)
            }
            Some(_) => Finding::ok("clock", "it is synchronized"),
            None => Finding::ok(
                "clock",
                format!("{}; nothing is there to compare it with", crate::clock::wall()),
            ),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::State;

    #[test]
    fn a_clock_is_wrong_only_if_no_member_agrees() {
        let reach = |ahead| Reach {
            node: "beta".into(),
            outgoing: true,
            incoming: None,
            clock_ahead_secs: Some(ahead),
        };
        assert_eq!(clock(&[reach(3_600), reach(-1)]).state, State::Ok);
        assert_eq!(clock(&[reach(-3_600)]).found, "it is 3600 s behind that of beta");
    }
}
