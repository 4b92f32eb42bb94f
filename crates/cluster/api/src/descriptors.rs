//! Facts about the API that come from its descriptors, so that no list repeats the `.proto` files.

use crate::{FILE_DESCRIPTOR_SET, v1};
use prost_reflect::{DescriptorPool, FieldDescriptor, MessageDescriptor, MethodDescriptor};
use std::sync::LazyLock;

/// Start of the path of every method.
pub(crate) const PATH_PREFIX: &str = "/twinsite.v1.";

// A test checks that the generated descriptors decode.
static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap_or_default());

pub fn service_names() -> Vec<String> {
    POOL.services()
        .map(|service| service.full_name().to_owned())
        .collect()
}

/// Finds the method of a path such as `/twinsite.v1.ClusterService/GetState`.
pub(crate) fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    POOL.get_service_by_name(service)?
        .methods()
        .find(|known| known.name() == method)
}

/// Whether the method of a path never changes anything.
pub(crate) fn is_read(path: &str) -> bool {
    let method = path.rsplit('/').next().unwrap_or_default();
    ["Get", "List", "Watch", "Wait", "Follow", "Explain", "Check"]
        .iter()
        .any(|verb| method.starts_with(verb))
}

pub(crate) fn event() -> Option<MessageDescriptor> {
    POOL.get_message_by_name("twinsite.v1.Event")
}

/// Returns the fields of `Event` that are kinds of event.
pub(crate) fn event_kinds() -> Vec<FieldDescriptor> {
    let fields = event()
        .map(|event| event.fields().collect::<Vec<_>>())
        .unwrap_or_default();
    fields
        .into_iter()
        .filter(|field| field.containing_oneof().is_some())
        .collect()
}

pub(crate) fn kind_number(event: &v1::Event) -> u32 {
    let mut bytes = Vec::new();
    if let Some(kind) = &event.event {
        kind.encode(&mut bytes);
    }
    prost::encoding::decode_key(&mut bytes.as_slice()).map_or(0, |(number, _)| number)
}

/// Returns the field number of a kind of event. The error lists all kinds.
pub(crate) fn kind_number_of(name: &str) -> Result<u32, String> {
    let kinds = event_kinds();
    kinds
        .iter()
        .find(|kind| kind.name() == name)
        .map(FieldDescriptor::number)
        .ok_or_else(|| {
            let known: Vec<_> = kinds.iter().map(FieldDescriptor::name).collect();
            let name: String = name.chars().take(64).collect();
            format!("there is no kind {name:?}; there are: {}", known.join(", "))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_changes_have_a_dry_run() {
        assert_eq!(service_names().len(), 6);
        for service in POOL.services() {
            for method in service.methods() {
                let has = |field| method.input().get_field_by_name(field).is_some();
                assert_eq!(
                    has("mutation") || has("dry_run"),
                    !is_read(method.name()),
                    "{}",
                    method.name()
                );
            }
        }
    }

    #[test]
    fn the_manual_lists_every_method() {
        let manual = include_str!("../../../../docs/reference/api.md");
        for service in POOL.services() {
            for method in service.methods() {
                assert!(
                    manual.contains(&format!("`{}`", method.name())),
                    "{}",
                    method.name()
                );
            }
        }
    }

    #[test]
    fn a_kind_is_found_by_name_and_in_an_event() {
        let kind = Some(v1::event::Event::UpstreamResolved(
            v1::UpstreamResolved::default(),
        ));
        let event = v1::Event {
            event: kind,
            text: "resolved".to_owned(),
        };
        assert_eq!(kind_number_of("upstream_resolved"), Ok(kind_number(&event)));
        assert!(
            kind_number_of("text")
                .unwrap_err()
                .contains("owner_changed")
        );
    }
}
