//! Counts the values of a request before it is parsed, because a parsed value can take a hundred
//! times its text.

use crate::error::ApiError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor};

/// Maximum number of objects in a field with JSON. The largest specification has 19 bytes for each
/// of them.
const OBJECTS_MAX: usize = 100_000;
/// Maximum number of values in a field with JSON. The largest specification has less than 4 bytes
/// for each of them.
const VALUES_MAX: usize = 500_000;

/// The size of a JSON text. An empty list or object counts as if it held one value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct JsonSize {
    objects: usize,
    pub(crate) values: usize,
}

impl JsonSize {
    pub(crate) fn of(text: &[u8]) -> Self {
        let mut size = Self::default();
        let mut is_in_string = false;
        let mut is_escaped = false;
        for byte in text {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_in_string = !is_in_string,
                b'{' | b'[' | b',' if !is_in_string => {
                    size.values += 1;
                    size.objects += usize::from(*byte == b'{');
                }
                _ => {}
            }
        }
        size
    }
}

/// Checks the size of a field that holds a specification, or a part of one.
pub(crate) fn check_json_field(field: &str, text: &str) -> Result<(), ApiError> {
    let JsonSize { objects, values } = JsonSize::of(text.as_bytes());
    for (count, max, unit) in [
        (objects, OBJECTS_MAX, "objects"),
        (values, VALUES_MAX, "values"),
    ] {
        if count > max {
            return Err(ApiError::invalid_field(
                field,
                format!("it has {count} {unit}; send at most {max}"),
            ));
        }
    }
    Ok(())
}

/// Counts the fields of a message and of the messages in it. It stops above `max`, and where a
/// decoder would fail. No request contains its own type, so the descriptors bound the recursion.
pub(crate) fn protobuf_values(
    descriptor: &MessageDescriptor,
    mut message: &[u8],
    max: usize,
) -> usize {
    let mut values = 0;
    while values <= max
        && !message.is_empty()
        && let Ok((number, wire_type)) = decode_key(&mut message)
    {
        let before = message;
        if skip_field(wire_type, number, &mut message, DecodeContext::default()).is_err() {
            break;
        }

        values += 1;
        let mut content = &before[..before.len() - message.len()];
        if wire_type == WireType::LengthDelimited
            && decode_varint(&mut content).is_ok()
            && let Some(Kind::Message(inner)) =
                descriptor.get_field(number).map(|field| field.kind())
        {
            values += protobuf_values(&inner, content, max);
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_within_a_string_is_one_value() {
        assert_eq!(
            JsonSize::of(br#"{"a": "{[,\",\\", "b": [1, {"c": 2}]}"#),
            JsonSize {
                objects: 2,
                values: 5
            }
        );
    }
}
