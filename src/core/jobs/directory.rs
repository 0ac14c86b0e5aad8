//! Stores a directory as earlier versions do: in a spec that has nothing else after the job has
//! ended.

use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};
use serde_bytes::ByteBuf;

use crate::model::task::TaskSpec;

pub(super) fn serialize<S: Serializer>(chdir: &Option<ByteBuf>, to: S) -> Result<S::Ok, S::Error> {
    TaskSpec { chdir: chdir.clone(), ..TaskSpec::default() }.serialize(to)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteBuf>, D::Error> {
    Ok(TaskSpec::deserialize(from)?.chdir)
}
