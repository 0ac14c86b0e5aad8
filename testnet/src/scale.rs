//! Measures how a mesh's traffic and reaction times grow with its size. It runs the daemon's core
//! in virtual time, on one thread, with ten to ten thousand nodes.
//!
//! A run starts with nodes that already know each other (ten thousand joins would take long and
//! show nothing), waits for a controller, and takes one measurement after the other. All results
//! except the speed depend on the seed only. `docs/internals/measurements.md` explains them.

pub(crate) mod command;
mod gossip;
mod mesh;
mod phases;
pub(crate) mod placement;
mod watch;

#[cfg(test)]
mod tests {
    use super::phases::Run;
    use crate::figures::Figure;

    /// All figures except the speed, which does not depend on the seed alone.
    fn quietly(nodes: usize) -> Vec<Figure> {
        let mut figures = Run::new(nodes, 1, &mut |_| {}).measure().unwrap();
        figures.pop();
        figures
    }

    /// The 99th percentile of a figure, or its only value.
    fn p99(figures: &[Figure], what: &str) -> f64 {
        let figure = figures.iter().find(|figure| figure.what == what).unwrap();
        figure.p99.unwrap_or(figure.value)
    }

    #[test]
    #[ignore = "slow"]
    fn small_meshes_become_one_and_the_same_seed_gives_the_same_figures() {
        let (ten, fifty) = (quietly(10), quietly(50));
        for figures in [&ten, &fifty] {
            assert_eq!(p99(figures, "false deaths"), 0.0);
            assert!(p99(figures, "failover, controller killed") < 1_500.0, "{figures:?}");
            assert!(p99(figures, "change known to all") < 100.0, "{figures:?}");
        }
        assert_eq!(ten, quietly(10));
    }

    /// The run itself fails unless the mesh settles, and all join in one term.
    #[test]
    fn a_starved_mesh_keeps_its_members_and_settles() {
        let figures = Run::new(20, 1, &mut |_| {}).crowd(0.2).unwrap();
        for phase in ["joins", "starved while idle", "starved while busy"] {
            assert_eq!(p99(&figures, &format!("{phase}: false deaths")), 0.0, "{figures:?}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_long_queue_costs_little_and_does_not_delay_a_failover() {
        let figures = Run::new(4, 1, &mut |_| {}).queue(0.2, 1_500).unwrap();
        assert!(p99(&figures, "waiting: % of a core, all nodes") < 1.5, "{figures:?}");
        assert!(p99(&figures, "controller killed: a new job is placed") < 1_000.0, "{figures:?}");
    }

    #[test]
    #[ignore = "slow"]
    fn what_an_idle_node_pays_hardly_grows_with_the_mesh() {
        let (ten, hundred) = (quietly(10), quietly(100));
        for what in ["idle: messages per node and second", "idle: bytes per node and second"] {
            assert!(p99(&hundred, what) < p99(&ten, what) * 1.5, "{ten:?} {hundred:?}");
        }
        assert_eq!(p99(&hundred, "idle: dials per node and second"), 0.0);
    }
}
