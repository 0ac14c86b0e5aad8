//! Mutates inputs as trees of CBOR values, and signs them again.
//!
//! Most changes of a single byte break a field name or a signature, and never get past the decoder.
//! So this changes one value, also inside of byte strings that hold CBOR themselves.

use std::collections::BTreeMap;

use ciborium::Value;
use ed25519_dalek::{Signer as _, SigningKey};
use rand::rngs::ChaCha12Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{KEYS, key};
use crate::auth::{BesideAct, Statement};
use crate::auth::{Endorsement, Expulsion};
use crate::core::mesh::duplicate::Presence;
use crate::core::mesh::election::Claim;
use crate::model::cbor;
use crate::model::control::Relayed;
use crate::model::grant::Grant;
use crate::model::mandate::{Bearer, Mandate};
use crate::model::pipeline::Plan;
use crate::model::report::Report;
use crate::model::service_call::Pass;
use crate::model::signed::Signable;
use crate::model::transfer::Permit;

/// Returns the signing context of a type if the bytes are a value of it.
type ContextOf = fn(&[u8]) -> Option<&'static [u8]>;

/// Every signed type. A type comes before those that have only a part of its fields.
pub(super) const SIGNED: &[ContextOf] = &[
    context::<Report>,
    context::<Grant>,
    context::<Claim>,
    context::<Relayed>,
    context::<Presence>,
    context::<Endorsement>,
    context::<Permit>,
    context::<Statement>,
    context::<BesideAct>,
    context::<Expulsion>,
    context::<Mandate>,
    context::<Plan>,
    context::<Bearer>,
    context::<Pass>,
];

fn context<T: Signable>(bytes: &[u8]) -> Option<&'static [u8]> {
    cbor::decode::<T>(bytes).ok().map(|_| T::CONTEXT)
}

/// The tag of an array that stands for a byte string with these values.
const NESTED: u64 = 0x6776;

/// Byte strings deeper than this stay bytes.
const NESTED_MAX: usize = 6;

/// Bytes up to which a repetition lets a value grow.
const REPEATED_MAX: usize = 16 * 1024;

/// Changes bytes without regard to their format.
pub(super) type MutateBytes<'a> = &'a mut dyn FnMut(&mut Vec<u8>, &mut ChaCha12Rng);

/// Makes new inputs of one target.
#[derive(Debug)]
pub struct Mutator {
    /// The values in the seeds, by the name of their field.
    donors: BTreeMap<String, Vec<Value>>,
}

impl Mutator {
    /// A mutator that takes replacements from these inputs.
    pub fn new(seeds: &[Vec<u8>]) -> Self {
        let mut donors: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for seed in seeds {
            visit(&mut unpack(seed.clone(), 0), "", &mut |field, value| {
                let known = donors.entry(field.into()).or_default();
                if !known.contains(value) {
                    known.push(value.clone());
                }
            });
        }
        Self { donors }
    }

    /// Changes one to three values. `guided` changes bytes with the knowledge of a fuzzer, if any.
    pub fn mutate(&self, input: &[u8], seed: u64, guided: Option<fn(&mut Vec<u8>)>) -> Vec<u8> {
        let rng = &mut ChaCha12Rng::seed_from_u64(seed);
        let mut mutate_bytes = |bytes: &mut Vec<u8>, rng: &mut ChaCha12Rng| match guided {
            Some(guided) if rng.random_bool(0.7) => guided(bytes),
            _ => mutate_blindly(bytes, rng),
        };
        let mut tree = unpack(input.to_vec(), 0);
        for _ in 0..*[1, 1, 1, 2, 3].choose(rng).unwrap() {
            let mut count = 0;
            visit(&mut tree, "", &mut |_, _| count += 1);
            let mut left = rng.random_range(1..=count);
            visit(&mut tree, "", &mut |field, value| {
                left -= 1;
                if left == 0 {
                    self.change(field, value, rng, &mut mutate_bytes);
                }
            });
        }
        // Some inputs keep their wrong signatures.
        pack(&mut tree, rng.random_ratio(31, 32));
        tree.into_bytes().unwrap_or_else(|other| cbor::encode(&other))
    }

    fn donor(&self, field: &str, rng: &mut ChaCha12Rng) -> Option<Value> {
        self.donors.get(field)?.choose(rng).cloned()
    }

    fn change(
        &self,
        field: &str,
        value: &mut Value,
        rng: &mut ChaCha12Rng,
        mutate_bytes: MutateBytes<'_>,
    ) {
        let replacement = match rng.random_range(0..64) {
            0 => Some(Value::Null),
            1 => Some((0..200).fold(value.clone(), |inner, _| Value::Array(vec![inner]))),
            2 => {
                let other = self.donors.keys().nth(rng.random_range(0..self.donors.len()));
                other.and_then(|other| self.donor(other, rng))
            }
            3..12 => self.donor(field, rng),
            _ => None,
        };
        if let Some(replacement) = replacement {
            *value = replacement;
            return;
        }
        match value {
            Value::Integer(number) => *value = other_number((*number).into(), rng),
            Value::Bool(is_set) => *is_set = !*is_set,
            Value::Bytes(id) if id.len() == 32 && rng.random_bool(0.8) => {
                *id = key(rng.random()).id().0.into();
            }
            Value::Bytes(bytes) => mutate_bytes(bytes, rng),
            Value::Text(text) => {
                let mut bytes = text.clone().into_bytes();
                mutate_bytes(&mut bytes, rng);
                *text = String::from_utf8_lossy(&bytes).into();
            }
            Value::Array(items) => change_items(items, self.donor(&format!("{field}[]"), rng), rng),
            Value::Map(fields) => change_fields(fields, self.donor(field, rng), rng),
            // This breaks the encoding itself: lengths, types and ends.
            Value::Tag(NESTED, _) => {
                pack(value, true);
                if let Value::Bytes(bytes) = value {
                    mutate_bytes(bytes, rng);
                }
            }
            _ => *value = self.donor(field, rng).unwrap_or(Value::Null),
        }
    }
}

/// A neighbour of the number, or of a limit of an integer type.
fn other_number(number: i128, rng: &mut ChaCha12Rng) -> Value {
    let bits = *[7, 8, 16, 31, 32, 32, 53, 62, 63, 64, 64, 64].choose(rng).unwrap();
    let near = match rng.random_range(0..8) {
        0 | 1 => number,
        2 => rng.random_range(0..70),
        3 => *[0, 0, -(1 << 7), -(1 << 31), -(1 << 63)].choose(rng).unwrap(),
        _ => (1 << bits) - 2,
    };
    (near + rng.random_range(-1..=1)).clamp(i64::MIN.into(), u64::MAX.into()).into()
}

fn change_items(items: &mut Vec<Value>, donor: Option<Value>, rng: &mut ChaCha12Rng) {
    let at = rng.random_range(0..=items.len());
    match (rng.random_range(0..8), items.get(at).cloned()) {
        (0 | 1, Some(_)) => _ = items.remove(at),
        (2, Some(item)) => items.push(item),
        (3, Some(_)) => items.swap(0, at),
        (4, Some(item)) => {
            let room = REPEATED_MAX / cbor::encode(&item).len();
            items.extend(std::iter::repeat_n(item, rng.random_range(0..=room.min(300))));
        }
        _ => _ = items.splice(at..at, donor),
    }
}

/// Removes a field, or adds one that another value of this kind has.
fn change_fields(fields: &mut Vec<(Value, Value)>, donor: Option<Value>, rng: &mut ChaCha12Rng) {
    let mut others = donor.and_then(|donor| donor.into_map().ok()).unwrap_or_default();
    // A map with one field is a variant of an enum.
    if fields.len() == 1 {
        *fields = others;
        return;
    }
    others.retain(|(name, _)| fields.iter().all(|(known, _)| known != name));
    match others.choose(rng) {
        Some(missing) => fields.push(missing.clone()),
        None if fields.is_empty() => {}
        None => _ = fields.remove(rng.random_range(0..fields.len())),
    }
}

fn mutate_blindly(bytes: &mut Vec<u8>, rng: &mut ChaCha12Rng) {
    const WORDS: [&str; 10] =
        ["/", "..", "\0", "\x1b[2J", "ä", "(", "!", "-", "4294967295", "18446744073709551615"];
    let start = rng.random_range(0..=bytes.len());
    let end = bytes.len().min(start + *[1, 1, 4, 8, 32].choose(rng).unwrap());
    match rng.random_range(0..8) {
        0 => bytes.truncate(start),
        1 => _ = bytes.drain(start..end),
        2 => bytes[start..end].fill(*[0, 0xff].choose(rng).unwrap()),
        3 => {
            let repeated = bytes[start..end].repeat(*[1, 20, 300].choose(rng).unwrap());
            bytes.splice(start..start, repeated);
        }
        4 => _ = bytes.splice(start..start, WORDS.choose(rng).unwrap().bytes()),
        5 => rng.fill(&mut bytes[start..end]),
        _ => {
            if let Some(byte) = bytes.get_mut(start) {
                *byte ^= 1 << rng.random_range(0..8);
            }
        }
    }
}

/// Calls `each` for a value and for all values in it, inner ones first, with their field's name.
fn visit(value: &mut Value, field: &str, each: &mut impl FnMut(&str, &mut Value)) {
    match value {
        Value::Array(items) => {
            let field = format!("{field}[]");
            for item in items {
                visit(item, &field, each);
            }
        }
        Value::Map(fields) => {
            for (name, inner) in fields {
                visit(inner, name.as_text().unwrap_or_default(), each);
            }
        }
        Value::Tag(NESTED, inner) => {
            let field = format!("{field}<>");
            for item in inner.as_array_mut().into_iter().flatten() {
                visit(item, &field, each);
            }
        }
        _ => {}
    }
    each(field, value);
}

/// The tree of values in a byte string, or the bytes themselves if they are not CBOR.
fn unpack(bytes: Vec<u8>, depth: usize) -> Value {
    let is_array_or_map = matches!(bytes.first(), Some(0x80..0xc0));
    let mut rest = bytes.as_slice();
    let mut items = Vec::new();
    while is_array_or_map && depth < NESTED_MAX && !rest.is_empty() {
        let Ok(mut item) = cbor::next::<Value>(&mut rest) else { return Value::Bytes(bytes) };
        visit(&mut item, "", &mut |_, value| {
            if let Value::Bytes(inner) = value {
                *value = unpack(std::mem::take(inner), depth + 1);
            }
        });
        items.push(item);
    }
    match items.is_empty() {
        true => Value::Bytes(bytes),
        false => Value::Tag(NESTED, Box::new(Value::Array(items))),
    }
}

/// The inverse of [`unpack`].
fn pack(tree: &mut Value, signs: bool) {
    visit(tree, "", &mut |_, value| match value {
        Value::Tag(NESTED, inner) => {
            let items = inner.as_array().into_iter().flatten();
            *value = Value::Bytes(items.flat_map(cbor::encode).collect());
        }
        Value::Map(fields) if signs => sign(fields),
        _ => {}
    });
}

/// Renews the signature if these are the fields of a signed value.
fn sign(fields: &mut [(Value, Value)]) {
    let [(name, signer), (_, Value::Bytes(bytes)), (_, signature)] = fields else { return };
    if name.as_text() != Some("signer") {
        return;
    }
    let Some(context) = SIGNED.iter().find_map(|context_of| context_of(bytes)) else { return };
    let is_signer = |number: &u8| signer.as_bytes().is_some_and(|id| *id == key(*number).id().0);
    let number = (0..=KEYS).find(is_signer).unwrap_or(1);
    let signed = SigningKey::from_bytes(&[number; 32]).sign(&[context, bytes].concat());
    *signer = Value::Bytes(key(number).id().0.into());
    *signature = Value::Bytes(signed.to_bytes().into());
}
