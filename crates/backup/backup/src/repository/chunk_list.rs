//! The JSON of a file's chunks. restic lists each one, so a sparse disk repeats one ID a million times for each TiB.
//! The conversion from and to hexadecimal is most of the work, and is therefore done once for each run.

use std::fmt;

use rustic_core::Id;
use serde::de::{self, SeqAccess, Visitor};
use serde::ser::{self, SerializeSeq as _};
use serde::{Deserializer, Serializer};
use serde_json::value::{RawValue, to_raw_value};

pub(super) fn serialize<S: Serializer>(chunks: &[Id], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(chunks.len()))?;
    for run in chunks.chunk_by(Id::eq) {
        let json = to_raw_value(&run[0]).map_err(ser::Error::custom)?;
        run.iter().try_for_each(|_| list.serialize_element(&json))?;
    }
    list.end()
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Id>, D::Error> {
    deserializer.deserialize_seq(Chunks)
}

struct Chunks;

impl<'de> Visitor<'de> for Chunks {
    type Value = Vec<Id>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of IDs")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<Id>, A::Error> {
        let (mut chunks, mut last_json, mut id) = (Vec::new(), "", Id::default());
        while let Some(json) = list.next_element::<&'de RawValue>()?.map(RawValue::get) {
            if json != last_json {
                (last_json, id) = (json, serde_json::from_str(json).map_err(de::Error::custom)?);
            }
            chunks.push(id);
        }
        Ok(chunks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_have_the_json_of_a_plain_list() {
        let parse = |json: &[u8]| deserialize(&mut serde_json::Deserializer::from_slice(json));
        for bytes in [&[][..], &[0], &[1, 1, 1, 2, 1, 0, 0]] {
            let (chunks, mut json) = (Vec::from_iter(bytes.iter().map(|byte| Id::new([*byte; 32]))), Vec::new());
            serialize(&chunks, &mut serde_json::Serializer::new(&mut json)).unwrap();
            assert_eq!(json, serde_json::to_vec(&chunks).unwrap());
            assert_eq!(parse(&json).unwrap(), chunks);
            assert_eq!(parse(&serde_json::to_vec_pretty(&chunks).unwrap()).unwrap(), chunks);
        }
        for wrong in [r#"["00"]"#, r#"[""]"#, "[null]", "null"] {
            parse(wrong.as_bytes()).unwrap_err();
        }
    }
}
