//! Reads the scalars in an event file of TensorBoard.
//!
//! A record of the file has a length of 8 bytes, the checksum of that length, an `Event` in
//! protobuf, and the checksum of that event.

use super::names::{Meaning, meaning_of};
use super::series::{Collection, Evidence, Point, Shape};

const HEADER: usize = 12;
const CHECKSUM: usize = 4;

/// A longer event has an image or a graph, and is skipped.
const EVENT_MAX: u64 = 64 * 1024;

/// The numbers of the fields in `event.proto`, `summary.proto` and `tensor.proto`.
const EVENT_STEP: u64 = 2;
const EVENT_SUMMARY: u64 = 5;
const SUMMARY_VALUE: u64 = 1;
const VALUE_TAG: u64 = 1;
const VALUE_SIMPLE: u64 = 2;
const VALUE_TENSOR: u64 = 8;
const TENSOR_TYPE: u64 = 1;
const TENSOR_NUMBERS: [u64; 3] = [4, 5, 6];

/// The types of tensors with floats and with doubles.
const FLOAT: u64 = 1;
const DOUBLE: u64 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Events {
    /// The beginning of a record.
    record: Vec<u8>,
    /// How much is left of a record that is skipped.
    skipped: u64,
    is_damaged: bool,
}

enum Field<'a> {
    Integer(u64),
    Bytes(&'a [u8]),
}

impl Events {
    pub(super) fn read(&mut self, mut bytes: &[u8], found: &mut Collection) {
        while !bytes.is_empty() && !self.is_damaged {
            let skipped = bytes.len().min(usize::try_from(self.skipped).unwrap_or(usize::MAX));
            self.skipped -= skipped as u64;
            bytes = &bytes[skipped..];

            let wanted = self.length().map_or(HEADER, |length| HEADER + length as usize + CHECKSUM);
            let (now, rest) = bytes.split_at(bytes.len().min(wanted - self.record.len()));
            self.record.extend_from_slice(now);
            bytes = rest;
            match self.record.len() {
                length if length < wanted => {}
                HEADER => self.check_header(),
                _ => self.end_record(found),
            }
        }
    }

    /// Whether the beginning of the next record is not known.
    pub(super) const fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    fn length(&self) -> Option<u64> {
        let header = self.record.get(..HEADER)?;
        header.first_chunk().copied().map(u64::from_le_bytes)
    }

    fn check_header(&mut self) {
        self.is_damaged = checked(&self.record).is_none();
        if let Some(length) = self.length().filter(|length| *length > EVENT_MAX) {
            self.skipped = length.saturating_add(CHECKSUM as u64);
            self.record.clear();
        }
    }

    fn end_record(&mut self, found: &mut Collection) {
        if let Some(event) = checked(&self.record[HEADER..]) {
            add_event(event, found);
        }
        self.record.clear();
    }
}

/// The bytes before a checksum, if they match it. The checksum is a masked CRC-32C.
fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = bytes.split_last_chunk()?;
    let mut crc = u32::MAX;
    for byte in content {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
        }
    }
    let masked = (!crc).rotate_right(15).wrapping_add(0xa282_ead8);
    (masked == u32::from_le_bytes(*checksum)).then_some(content)
}

fn add_event(event: &[u8], found: &mut Collection) {
    let step = Some(integer_in(event, EVENT_STEP).unwrap_or(0).cast_signed() as f64);
    let summaries = bytes_in(event, EVENT_SUMMARY);
    for value in summaries.flat_map(|summary| bytes_in(summary, SUMMARY_VALUE)) {
        let Some((tag, value)) = bytes_in(value, VALUE_TAG).next().zip(scalar_in(value)) else {
            continue;
        };
        let evidence = match meaning_of(tag) {
            Meaning::Epoch | Meaning::Step | Meaning::NoMetric => continue,
            Meaning::Metric => Evidence::OneValue,
            _ => Evidence::TwoValues,
        };
        let point = Point { step, value, ..Point::default() };
        found.add(&String::from_utf8_lossy(tag), Shape::default(), evidence, point);
    }
}

/// PyTorch writes a simple value, and TensorFlow a tensor with one number.
fn scalar_in(value: &[u8]) -> Option<f64> {
    let (kind, bytes) = match bytes_in(value, VALUE_TENSOR).next() {
        Some(tensor) => {
            let mut numbers = TENSOR_NUMBERS.into_iter().flat_map(|field| bytes_in(tensor, field));
            (integer_in(tensor, TENSOR_TYPE)?, numbers.next()?)
        }
        None => (FLOAT, bytes_in(value, VALUE_SIMPLE).next()?),
    };
    match kind {
        // The shortest digits of the float, so that 0.1 does not become 0.10000000149.
        FLOAT => f32::from_le_bytes(bytes.try_into().ok()?).to_string().parse().ok(),
        DOUBLE => Some(f64::from_le_bytes(bytes.try_into().ok()?)),
        _ => None,
    }
}

fn integer_in(message: &[u8], wanted: u64) -> Option<u64> {
    fields(message).find_map(|(number, field)| match field {
        Field::Integer(integer) if number == wanted => Some(integer),
        _ => None,
    })
}

fn bytes_in(message: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |(number, field)| match field {
        Field::Bytes(bytes) if number == wanted => Some(bytes),
        _ => None,
    })
}

/// The fields of a protobuf message with their numbers, up to the first invalid one.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    std::iter::from_fn(move || {
        let key = varint(&mut message)?;
        let length = match key & 7 {
            0 => return Some((key >> 3, Field::Integer(varint(&mut message)?))),
            1 => 8,
            2 => usize::try_from(varint(&mut message)?).ok()?,
            5 => 4,
            _ => return None,
        };
        Some((key >> 3, Field::Bytes(message.split_off(..length)?)))
    })
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
