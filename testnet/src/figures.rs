//! Measured values, and how they are printed: as lines or as JSON.

use serde::Serialize;

/// A measured value, or the distribution of several.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Figure {
    pub(crate) what: String,
    /// The value, or the median.
    pub(crate) value: f64,
    /// The 99th percentile and the largest value, if there are several.
    pub(crate) p99: Option<f64>,
    pub(crate) max: Option<f64>,
    pub(crate) unit: &'static str,
    /// What the project promises.
    pub(crate) promise: Option<&'static str>,
}

impl Figure {
    pub(crate) fn new(what: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self { what: what.into(), value, p99: None, max: None, unit, promise: None }
    }

    /// The distribution of values. `None` if there are none.
    pub(crate) fn of(what: &str, mut values: Vec<f64>, unit: &'static str) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let nearest =
            |percent: usize| values.get((values.len() * percent).div_ceil(100) - 1).copied();
        let max = Some(*values.last()?);
        Some(Self { p99: nearest(99), max, ..Self::new(what, nearest(50)?, unit) })
    }

    /// Adds a promise. A debug build is several times slower and cannot keep any.
    #[cfg(feature = "live")]
    #[must_use]
    pub(crate) fn promise(self, promise: &'static str) -> Self {
        Self { promise: (!cfg!(debug_assertions)).then_some(promise), ..self }
    }
}

/// A number with as many digits as matter.
pub(crate) fn number(value: f64) -> String {
    let digits = match value {
        _ if value.fract() == 0.0 => 0,
        ..10.0 => 2,
        ..1_000.0 => 1,
        _ => 0,
    };
    format!("{value:.digits$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_is_by_nearest_rank() {
        let of = |values| Figure::of("", values, "ms");
        let figure = of((1..=200).rev().map(f64::from).collect()).unwrap();
        assert_eq!((figure.value, figure.p99, figure.max), (100.0, Some(198.0), Some(200.0)));
        assert_eq!(of(vec![3.0]).unwrap().p99, Some(3.0));
        assert!(of(Vec::new()).is_none());
    }
}
