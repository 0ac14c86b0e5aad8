//! The series of one scrape, grouped by their metric.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::model::text::printable;

/// The names and values of the labels of a series.
pub(super) type Labels = Vec<(&'static str, String)>;

/// A metric: its name and its help text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Metric {
    /// Its name gets the suffix `_total`.
    Counter(&'static str, &'static str),
    Gauge(&'static str, &'static str),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Families {
    node: String,
    series: BTreeMap<Metric, BTreeMap<Labels, f64>>,
}

impl Families {
    /// All series get the name of the node in the label `Hostname`, as in dcgm-exporter.
    pub(super) fn new(node: &str) -> Self {
        Self { node: node.to_owned(), series: BTreeMap::new() }
    }

    /// Adds to the value of a series. Prometheus would drop a second one with the same labels.
    pub(super) fn add(&mut self, metric: Metric, labels: &[(&'static str, String)], value: f64) {
        let labels = labels.iter().map(|(name, value)| (*name, printable(value)));
        let labels = labels.chain([("Hostname", self.node.clone())]).collect();
        *self.series.entry(metric).or_default().entry(labels).or_default() += value;
    }

    /// The text format of Prometheus.
    pub(super) fn encode(self) -> Result<String, fmt::Error> {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry)?;
        Ok(text)
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (metric, series) in &self.series {
            let (name, help, kind) = match *metric {
                Metric::Counter(name, help) => (name, help, MetricType::Counter),
                Metric::Gauge(name, help) => (name, help, MetricType::Gauge),
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, value) in series {
                let mut one = family.encode_family(labels)?;
                match metric {
                    Metric::Counter(..) => one.encode_counter::<NoLabelSet, _, f64>(value, None)?,
                    Metric::Gauge(..) => one.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}
