//! The exact bytes of each format: `golden/v1/*.bin` and so on. `golden/README.md` explains how to
//! add files.
//!
//! A *golden file* holds a sample as the first program of its format wrote it. Later programs must
//! write and read the same bytes, because versions mix during an upgrade.

mod names;

use super::{
    decode_proposal, decode_proposal_as, decode_state, decode_state_as, encode_proposal,
    encode_state,
};
use crate::format::Format;
use crate::samples;
use crate::state::State;
use std::fs;
use std::path::{Path, PathBuf};

fn directory(format: Format) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/v{}", format.0))
}

/// Returns the bytes of a golden file. Creates a missing file if `TWINSITE_ADD_GOLDEN` is set, but
/// never changes an existing one.
fn golden(format: Format, name: &str, written_now: &[u8]) -> Vec<u8> {
    let path = directory(format).join(format!("{name}.bin"));
    if !path.exists() && std::env::var_os("TWINSITE_ADD_GOLDEN").is_some() {
        fs::create_dir_all(directory(format)).unwrap();
        fs::write(&path, written_now).unwrap();
    }
    fs::read(&path)
        .unwrap_or_else(|error| panic!("{}: {error}; see golden/README.md", path.display()))
}

#[test]
fn every_command_is_written_and_read_as_in_the_golden_files() {
    for (name, proposal) in samples::proposals() {
        let bytes = encode_proposal(&proposal);
        let format = proposal.required_format();
        let kept = golden(format, name, &bytes);
        assert!(
            kept == bytes,
            "{name}: this program writes other bytes than the format's first one did"
        );
        assert_eq!(decode_proposal(&kept), Ok(proposal), "{name}");
    }
}

/// Returns each sample state with the name of its golden file. The file is `golden/vN/NAME.bin`,
/// where N is the state's own format.
///
/// The first sample fills the fields of the first format. Most others add data of a later format.
fn states() -> Vec<(&'static str, State)> {
    vec![
        ("state", samples::rich_state()),
        ("state-empty", State::default()),
        ("state-longer-lease", samples::state_with_longer_lease()),
        ("state-errand", samples::state_with_provider_call()),
        ("state-drill", samples::state_with_drill()),
        ("state-places", samples::state_with_places()),
        ("state-edge", samples::state_with_edge()),
        ("state-media", samples::state_with_media()),
        ("state-redis", samples::state_with_redis()),
        ("state-pending-spec", samples::state_with_pending_spec()),
        (
            "state-withdrawn",
            samples::state_with_withdrawn_certificate(),
        ),
        ("state-acme", samples::state_with_acme()),
        (
            "state-object-revisions",
            samples::state_with_object_revisions(),
        ),
        ("state-scale", samples::state_of_format_13()),
        (
            "state-corrected-clock",
            samples::state_with_corrected_clock(),
        ),
        ("state-records", samples::state_with_records()),
        (
            "state-exposed-account",
            samples::state_with_exposed_account(),
        ),
        ("state-outages", samples::state_with_outages()),
        ("state-route-outages", samples::state_with_route_outages()),
        ("state-writer", samples::state_with_writer()),
        ("state-move-results", samples::state_with_move_results()),
        (
            "state-application-site",
            samples::state_with_application_site(),
        ),
        ("state-unstarted", samples::state_with_unstarted_upstream()),
    ]
}

#[test]
fn the_state_is_written_and_read_as_in_the_golden_files() {
    for (name, state) in states() {
        let bytes = encode_state(&state);
        let kept = golden(state.format, name, &bytes);
        assert!(
            kept == bytes,
            "{name}: this program writes other bytes than the format's first one did"
        );
        assert_eq!(decode_state(&kept), Ok(state), "{name}");
    }
}

#[test]
fn no_golden_file_is_left_without_a_test() {
    for format in (Format::FIRST.0..=Format::NEWEST.0).map(Format) {
        let proposals = samples::proposals().into_iter();
        let of_format = proposals.filter(|(_, proposal)| proposal.required_format() == format);
        let mut known: Vec<_> = of_format.map(|(name, _)| format!("{name}.bin")).collect();
        let states = states()
            .into_iter()
            .filter(|(_, state)| state.format == format);
        known.extend(states.map(|(name, _)| format!("{name}.bin")));
        known.sort();

        let mut found: Vec<_> = fs::read_dir(directory(format))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        found.sort();
        assert_eq!(found, known, "format {}", format.0);
    }
}

/// An older program rejects all data of later formats, and reads the rest.
#[test]
fn an_older_program_reads_only_its_own_formats() {
    for known in (Format::FIRST.0..Format::NEWEST.0).map(Format) {
        for (name, proposal) in samples::proposals() {
            let read = decode_proposal_as(&encode_proposal(&proposal), known);
            if proposal.required_format() <= known {
                assert_eq!(read, Ok(proposal), "{name}");
            } else {
                assert!(read.unwrap_err().needs_newer_version(), "{name}");
            }
        }

        for (name, state) in states() {
            let read = decode_state_as(&encode_state(&state), known);
            if state.format <= known {
                assert_eq!(read, Ok(state), "{name}");
            } else {
                assert!(read.unwrap_err().needs_newer_version(), "{name}");
            }
        }
    }
}

#[test]
fn the_version_names_the_newest_format() {
    assert_eq!(
        env!("CARGO_PKG_VERSION_MINOR"),
        Format::NEWEST.0.to_string(),
        "raise the version in Cargo.toml"
    );
    let row = format!("| {} | {} |", env!("CARGO_PKG_VERSION"), Format::NEWEST.0);
    assert!(
        include_str!("../../../../../docs/guides/upgrade.md").contains(&row),
        "add `{row}` to docs/guides/upgrade.md"
    );
}
