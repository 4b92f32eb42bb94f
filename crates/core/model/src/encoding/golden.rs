//! The exact bytes of each format: `golden/v1/*.bin` and so on. `golden/README.md` explains how to
//! add files.
//!
//! A *golden file* holds a sample as the first program that knew it wrote it. Every later program
//! must read it. It must also write the same message, because versions mix during an upgrade.

mod names;

use super::{decode_entry, decode_state, decode_state_as, encode_proposal, encode_state};
use crate::format::Format;
use crate::samples;
use crate::state::State;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The length of the header, which names the format.
const HEADER: usize = 4;

fn directory(format: Format) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/v{}", format.0))
}

/// Returns the format and the bytes of each golden file, by the name of its sample.
fn golden_files() -> BTreeMap<String, (Format, Vec<u8>)> {
    let mut files = BTreeMap::new();
    for format in (Format::FIRST.0..=Format::NEWEST.0).map(Format) {
        for entry in fs::read_dir(directory(format)).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            let known = files.insert(name, (format, fs::read(&path).unwrap()));
            assert_eq!(known, None, "{}", path.display());
        }
    }
    files
}

/// Whether a golden file has the former name of a key, which this program only reads.
fn has_former_key(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let former = [r#""server":"ns"#, r#""authorities":"/"#, r#""patience":"#];
    former.iter().any(|key| text.contains(key))
}

#[test]
fn every_sample_has_a_golden_file_and_every_file_a_sample() {
    let proposals = samples::proposals().into_iter();
    let proposals = proposals.map(|(name, it)| (name, encode_proposal(&it, Format::NEWEST)));
    let states = states().into_iter();
    let states = states.map(|(name, state)| (name, encode_state(&state)));
    let samples: BTreeMap<_, _> = proposals.chain(states).collect();

    if std::env::var_os("TWINSITE_ADD_GOLDEN").is_some() {
        let folder = directory(Format::NEWEST);
        fs::create_dir_all(&folder).unwrap();
        let known = golden_files();
        for (name, bytes) in samples.iter().filter(|(it, _)| !known.contains_key(**it)) {
            fs::write(folder.join(format!("{name}.bin")), bytes).unwrap();
        }
    }

    let files: Vec<_> = golden_files().into_keys().collect();
    let names: Vec<_> = samples.into_keys().collect();
    assert_eq!(files, names, "see golden/README.md");
}

#[test]
fn every_command_is_read_and_written_as_in_the_golden_files() {
    let files = golden_files();
    for (name, proposal) in samples::proposals() {
        let (format, kept) = &files[name];
        let written = encode_proposal(&proposal, Format::PREVIOUS.max(*format));
        assert!(
            kept[HEADER..] == written[HEADER..] || has_former_key(kept),
            "{name}: this program writes other bytes than the format's first one did"
        );

        let read = decode_entry(kept, Format::NEWEST);
        assert_eq!(read, Ok((*format, proposal)), "{name}");
    }
}

/// Returns each sample state with the name of its golden file.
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
        ("state-stranded", samples::transit::state()),
        ("state-kinds", samples::kinds::state()),
        ("state-redis-barrier", samples::redis_barrier::state()),
        ("state-long-lease", samples::long_leases::state()),
    ]
}

#[test]
fn the_state_is_read_and_written_as_in_the_golden_files() {
    let files = golden_files();
    for (name, state) in states() {
        let (_, kept) = &files[name];
        assert!(
            *kept == encode_state(&state) || has_former_key(kept),
            "{name}: this program writes other bytes than the format's first one did"
        );
        assert_eq!(decode_state(kept), Ok(state), "{name}");
    }
}

#[test]
fn the_previous_release_stops_at_the_newest_format_and_reads_the_rest() {
    for (name, proposal) in samples::proposals() {
        let written = encode_proposal(&proposal, Format::PREVIOUS);
        let read = decode_entry(&written, Format::PREVIOUS);
        let must_stop = proposal.command.required_format() == Format::NEWEST;
        let stops = read.map(drop).map_err(|error| error.needs_newer_version());
        assert_eq!(stops, if must_stop { Err(true) } else { Ok(()) }, "{name}");
    }

    for (name, state) in states() {
        let read = decode_state_as(&encode_state(&state), Format::PREVIOUS);
        if state.format < Format::NEWEST {
            assert_eq!(read, Ok(state), "{name}");
        } else {
            assert!(read.unwrap_err().needs_newer_version(), "{name}");
        }
    }
}

/// A new command must not enter the log of a cluster that still has the previous format.
#[test]
fn a_new_command_requires_the_newest_format() {
    let files = golden_files();
    let has_older_form = samples::kinds::commands().map(|(name, _)| name);
    for (name, proposal) in samples::proposals() {
        let is_new = files[name].0 == Format::NEWEST && !has_older_form.contains(&name);
        let requires_newest = proposal.command.required_format() == Format::NEWEST;
        assert_eq!(requires_newest, is_new, "{name}");
    }
}

#[test]
fn the_version_names_the_newest_format() {
    assert_eq!(
        Format::of_version(env!("CARGO_PKG_VERSION")),
        Some(Format::NEWEST),
        "raise the version in Cargo.toml"
    );
}
