//! What jobs print and write, and the series that the node of a job sends to its home.

use crate::metrics::{Format, Reader, Series, curves};
use crate::model::cbor;
use crate::model::text::is_printable;

const FORMATS: [Format; 5] =
    [Format::Output, Format::Log, Format::JsonLines, Format::Csv, Format::TensorBoard];

fn series_in(format: Format, input: &[u8]) -> Vec<Series> {
    let mut reader = Reader::new(format, "val/log");
    input.chunks(100).for_each(|piece| reader.read(piece));
    assert!(reader.memory() < 8 << 20);
    reader.series(true)
}

pub(super) fn run(input: &[u8]) -> bool {
    let read = FORMATS.map(|format| series_in(format, input));
    let mut has_curve = false;
    for series in read.into_iter().chain(cbor::decode::<Vec<Series>>(input)) {
        for mut curve in curves(vec![series.clone(), series]) {
            assert!(is_printable(&curve.name) && is_printable(&curve.source));
            assert!(curve.points.is_sorted_by(|one, next| one.0 < next.0));
            curve.thin(3);
            assert_eq!(curve.points.last().unwrap().1, curve.last);
            has_curve = true;
        }
    }
    has_curve
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "Epoch: [1][ 2/5]\tLoss 6.2e+00 (6.7e+00)\tAcc@1 12.50\nTest: [2/2] Loss 0.5 (0.4)\n",
        "\r 50%|##  | 5/10 [00:01<00:01, 4.5it/s, loss=0.5]\r\x1b[A 6/10 [loss=tensor(nan)]",
        "epoch  loss\n1  0.5\n| eval/ | |\n| loss | 0.25 |\n---\n",
        "[1, 200] loss: 2.25\n[0]\ttrain-logloss:0.58\n",
        "{\"step\": 1, \"mode\": \"val\", \"all\": {\"loss\": NaN}}\n",
        "epoch;step;loss\n0;1;0,5\n0;2;\"0,25\"\n",
    ];
    let events = include_bytes!(
        "../../tests/fixtures/trainers/lightning/tb_logs/lightning_logs/version_0/\
         events.out.tfevents.1.host.1.0"
    );
    let sent = cbor::encode(&series_in(Format::Output, texts[0].as_bytes()));
    texts.map(Vec::from).into_iter().chain([events.into(), sent]).collect()
}
